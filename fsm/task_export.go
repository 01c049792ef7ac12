package fsm

import (
	"github.com/cairn-storage/cairn"
)

func exportOperation() *Operation {
	return &Operation{
		Kind:              cairn.TaskExport,
		Runner:            RunByShare,
		Steps:             []string{cairn.StepAttaching, cairn.StepTransferring, cairn.StepFinishing},
		Activity:          "exporting",
		CanBeNamedByShare: true,
		requests:          []Command{&StartExport{}},
		succeeds:          "all data is copied",
		noReturn:          "none",
		effect:            readsData,
		lock:              &lock{allows: changesRules | deletesShare | readsData | changesInPlace | relocates | harmless},
		progress:          storedProgress,
		waitsFor:          (*View).waitsForClientOrNode,
		permanent:         permanentFaults{faultsThatNeedUser(), "fails"},
		abort:             (*Tx).abortTaskWithLease,
		cancel:            cancellation{"yes", (*Tx).cancelByAborting},
		failover:          failoverReaction{text: "fails", nodeDown: (*Tx).failTaskWithLease},
	}
}

// StartExport attaches a volume read-only for as long as the client renews the lease.
type StartExport struct {
	Share cairn.ShareID
	Lease Lease
}

func (*StartExport) opCode() Op                  { return OpStartExport }
func (c *StartExport) idempotencyTarget() string { return "share/" + string(c.Share) }

func (c *StartExport) apply(tx *Tx) (string, error) {
	share, err := tx.shareIfTaskCanStart(c.Share, cairn.TaskExport)
	if err != nil {
		return "", err
	}
	if err := checkComplete(share); err != nil {
		return "", err
	}
	task := cairn.Task{Kind: cairn.TaskExport, Step: cairn.StepAttaching, Epoch: tx.Replica(share.Active).Epoch}
	return string(share.ID), c.Lease.startTask(tx, share, task, cairn.AccessRO)
}
