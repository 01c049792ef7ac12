package main

import (
	"cmp"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"time"
)

// records is a directory with one record for each unit.
type records string

type record struct {
	Passed    string    // fingerprint with which the unit last passed; "" after a failure
	HasFailed bool      `json:",omitzero"`
	DueSince  time.Time `json:",omitzero"`
}

// fingerprint identifies what the unit runs, and on which files.
func (c check) fingerprint() string {
	return fmt.Sprintf("%x", sha256.Sum256(fmt.Appendf(nil, "%q %s", c.args, c.inputs)))
}

type dueUnit struct {
	check
	last record
}

// listDue returns the units that have not passed with their current inputs: first those that
// failed, then the longest overdue. A unit that was not due before is recorded as due since now.
func (r records) listDue(units []check, now time.Time) (due []dueUnit, err error) {
	for _, c := range units {
		last, err := r.read(c)
		if err != nil {
			return nil, err
		}
		if last.Passed == c.fingerprint() {
			continue
		}
		if last.DueSince.IsZero() {
			last.DueSince = now.Round(0)
			if err := r.write(c, last); err != nil {
				return nil, err
			}
		}
		due = append(due, dueUnit{c, last})
	}
	// The fingerprint breaks ties, so that machines without records do not all omit the same units.
	rank := map[bool]int{true: 0, false: 1}
	slices.SortFunc(due, func(a, b dueUnit) int {
		return cmp.Or(
			rank[a.last.HasFailed]-rank[b.last.HasFailed],
			a.last.DueSince.Compare(b.last.DueSince),
			rank[a.isPreferred]-rank[b.isPreferred],
			cmp.Compare(a.fingerprint(), b.fingerprint()),
		)
	})
	return due, nil
}

// saveVerdict records the end of a unit. A failure revokes an earlier pass.
func (r records) saveVerdict(c check, hasPassed bool) error {
	if hasPassed {
		return r.write(c, record{Passed: c.fingerprint()})
	}
	last, err := r.read(c)
	if err != nil {
		return err
	}
	return r.write(c, record{HasFailed: true, DueSince: last.DueSince})
}

func (r records) path(c check) string { return filepath.Join(string(r), url.PathEscape(c.name)) }

func (r records) read(c check) (last record, err error) {
	data, err := os.ReadFile(r.path(c))
	if errors.Is(err, fs.ErrNotExist) {
		return record{}, nil
	}
	if err != nil {
		return record{}, err
	}
	if err := json.Unmarshal(data, &last); err != nil {
		return record{}, fmt.Errorf("record %s: %w; delete it to make the check due", r.path(c), err)
	}
	return last, nil
}

func (r records) write(c check, next record) error {
	if err := os.MkdirAll(string(r), 0o755); err != nil {
		return err
	}
	file, err := os.CreateTemp(string(r), ".new")
	if err != nil {
		return err
	}
	defer os.Remove(file.Name())
	if err := errors.Join(json.NewEncoder(file).Encode(next), file.Sync(), file.Close()); err != nil {
		return err
	}
	return os.Rename(file.Name(), r.path(c))
}
