package consensus

import (
	"context"
	"time"

	"github.com/hashicorp/raft"
)

// TransferLeadership transfers leadership to the given server, or to Raft's choice if to is nil.
// Concurrent transfers can leave the first one stuck.
func (e *Engine) TransferLeadership(ctx context.Context, to *raft.Server) error {
	i := e.instance.Load()
	result, done := make(chan error, 1), make(chan struct{})
	earlier := i.transfer.Swap(&done)
	future := i.LeadershipTransfer
	if to != nil {
		future = func() raft.Future { return i.LeadershipTransferToServer(to.ID, to.Address) }
	}
	go func() {
		defer close(done)
		result <- future().Error()
		if earlier != nil {
			<-*earlier
		}
	}()
	select {
	case err := <-result:
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}

// waitForLeaderTransfers waits up to limit for Raft to resolve all leadership transfers. Raft never
// resolves a transfer that is still queued at shutdown.
func (i *instance) waitForLeaderTransfers(limit time.Duration) {
	transfer := i.transfer.Load()
	if transfer == nil {
		return
	}
	select {
	case <-*transfer:
	case <-time.After(limit):
	}
}
