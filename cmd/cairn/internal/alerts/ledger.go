package alerts

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/record"
	"github.com/cairn-storage/cairn/fsm"
)

// ledger stores the problems that a target knows.
type ledger interface {
	load() ([]cairn.Problem, error)
	save(context.Context, []cairn.Problem) error
}

// fileLedger is the path of a ledger that needs no quorum.
type fileLedger string

func (l fileLedger) load() (all []cairn.Problem, _ error) {
	data, err := record.ReadFile(string(l))
	if err == nil && data != nil {
		err = json.Unmarshal(data, &all)
	}
	if err != nil {
		return nil, fmt.Errorf("%s: %w", l, err)
	}
	return all, nil
}

func (l fileLedger) save(_ context.Context, all []cairn.Problem) error {
	data, err := json.Marshal(all)
	if err != nil {
		return err
	}
	return record.WriteFile(string(l), data, 0o600)
}

// rowLedger is in the replicated state, so the next leader continues with it.
type rowLedger struct {
	cluster Cluster
	row     *cairn.Alert
}

func (l rowLedger) load() ([]cairn.Problem, error) {
	return cmp.Or(l.cluster.View().Alert(l.row.Name), l.row).Reported, nil
}

func (l rowLedger) save(ctx context.Context, all []cairn.Problem) error {
	ctx, cancel := context.WithTimeout(ctx, attemptTimeout)
	defer cancel()
	c := &fsm.RecordAlert{Name: l.row.Name, UpdatedAt: l.row.UpdatedAt, Reported: all}
	result, err := l.cluster.Apply(ctx, fsm.Meta{At: time.Now().UnixNano(), Actor: "cluster"}, c)
	return cmp.Or(err, result.Err)
}
