package virtual

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	nbdclient "github.com/cairn-storage/cairn/drivers/nbd/client"
	"github.com/cairn-storage/cairn/fsm"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

var errNotExported = errors.New("no node accepts the client")

// repeatEvery calls f until ctx ends.
func repeatEvery(ctx context.Context, interval time.Duration, f func()) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-time.After(interval):
			f()
		}
	}
}

func (t *trial) keepWriting(ctx context.Context) {
	repeatEvery(ctx, scale*500*time.Millisecond, func() { _ = t.writeNext(trialShare) }) // Only acknowledged writes count.
}

func (t *trial) writeNext(id cairn.ShareID) error {
	t.mu.Lock()
	record := t.records
	t.records++
	t.mu.Unlock()
	err := t.write(id, record)
	if err == nil && id == trialShare {
		t.mu.Lock()
		defer t.mu.Unlock()
		t.acknowledged = append(t.acknowledged, recordText(record))
	}
	return err
}

// write writes a record on any node that serves the share. It attaches a volume if necessary.
func (t *trial) write(id cairn.ShareID, record int) error {
	if t.layout.format == cairn.FormatFiles {
		for _, m := range t.machines {
			if m.process.writeMounted(id, record) == nil {
				return nil
			}
			for _, e := range m.process.fileExporters() {
				if e.write(id, recordText(record), func(drivers.ExportSpec) {}) == nil {
					return nil
				}
			}
		}
		return errNotExported
	}
	if !slices.ContainsFunc(slices.Collect(t.view().RulesOf(id, "")), func(r *cairn.AccessRule) bool { return r.Who == "host" }) {
		if err := t.apply(&fsm.AllowAccess{Rule: cairn.AccessRule{
			ID: cairn.RuleID(t.newToken()), Share: id, Kind: cairn.AccessHost, Who: "host", Level: cairn.AccessRW, Secret: cairn.HashSecret([]byte{1}, hostSecret),
		}}); err != nil {
			return err
		}
	}
	return t.writeBlock(string(id)+"/"+hostSecret, recordOffset(record), []byte(recordText(record)+"\n"))
}

func (t *trial) writeBlock(export string, offset int, data []byte) error {
	for _, m := range t.machines {
		if m.process.dead.Load() {
			continue
		}
		if c := m.process.openExport(export); c != nil {
			return errors.Join(c.roundTrip(nbdclient.Request{Command: nbdclient.Write, Offset: uint64(offset)}, data), c.Close())
		}
	}
	return errNotExported
}

func (t *trial) apply(c fsm.Command) error {
	ctx, cancel := context.WithTimeout(t.t.Context(), stallTime)
	defer cancel()
	result, err := t.leader().member.Apply(ctx, t.newCommandMeta(), c)
	return errors.Join(err, result.Err)
}

func (t *trial) detach(id cairn.ShareID) {
	for rule := range t.view().RulesOf(id, "") {
		if rule.Kind == cairn.AccessHost && !rule.State.Denied() {
			t.must(t.apply(&fsm.DenyAccess{Rule: rule.ID}))
		}
	}
}

// attendTasks acts for the user where a task needs that. Calls that fail are repeated in the next
// round.
func (t *trial) attendTasks(ctx context.Context) {
	repeatEvery(ctx, cairn.TransferLease/3, func() {
		v := t.view()
		for task := range v.RunningTasks("") {
			switch step := v.DescribeTask(task).Step; {
			case step == string(fsm.MoveHeld) && task.Share == "":
				_, _ = t.call("CutOverShareServer server:%q", task.Subject)
			case step == string(fsm.MoveHeld):
				_, _ = t.call("CutOverShare share:%q", task.Share)
			case task.Kind == cairn.TaskImport && !fsm.IsReplicating(task) || task.Kind == cairn.TaskExport:
				isComplete := step == cairn.StepTransferring && (task.Kind == cairn.TaskExport || t.uploadImage(task) == nil)
				_, _ = t.call("RenewLease id:%q complete:%t", task.ID, isComplete)
			}
		}
	})
}

// uploadImage writes an image that has only the first record.
func (t *trial) uploadImage(task *cairn.Task) error {
	response, err := t.call("ListAttachments volume:%q", task.Share)
	if err != nil {
		return err
	}
	for _, a := range response.(*pb.ListAttachmentsResponse).GetAttachments() {
		if strings.HasSuffix(a.GetHost(), string(task.ID)) {
			return t.writeBlock(a.GetConnection().GetData().GetExportName(), recordsStart, imageOf(recordText(0)+"\n"))
		}
	}
	return fmt.Errorf("attachment of task %s: %w", task.ID, cairn.ErrNotFound)
}
