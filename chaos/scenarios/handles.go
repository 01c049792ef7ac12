package scenarios

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/chaos/internal/lasting"
	"github.com/cairn-storage/cairn/chaos/local"
	"github.com/cairn-storage/cairn/chaos/network"
	"github.com/cairn-storage/cairn/chaos/nfs"
	"github.com/cairn-storage/cairn/chaos/validate"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

const (
	// mountCount is above 1, because a handle is stale if Ganesha starts with only the other exports.
	mountCount     = 6
	handleInterval = 20 * time.Millisecond
)

// mount is an NFS client that keeps a file handle.
type mount struct {
	*nfs.Client
	share  string
	handle []byte
}

type watchFunc = func(context.Context, lasting.Fault, func() error) (lasting.Outcome, error)

// withHandleCheck adds clients whose file handles must stay valid. Their shares have one replica, on
// the victim, because Ganesha's handles do not survive a failover.
func (r *run) withHandleCheck(watch watchFunc) watchFunc {
	return func(ctx context.Context, f lasting.Fault, inject func() error) (lasting.Outcome, error) {
		var mounts []mount
		for i := range mountCount {
			m, err := r.mountNewShare(ctx, fmt.Sprint("mounted-", i), r.world.Cluster.Server(f.Victims[0]))
			if err != nil {
				return lasting.Outcome{}, fmt.Errorf("share %s: %w", m.share, err)
			}
			defer m.Close()
			mounts = append(mounts, m)
		}
		var clients sync.WaitGroup
		failures := make([]error, len(mounts))
		outcome, err := watch(ctx, f, func() error {
			if err := inject(); err != nil {
				return err
			}
			for i, m := range mounts {
				clients.Go(func() { failures[i] = m.awaitServer(ctx, r.Duration) })
			}
			return nil
		})
		clients.Wait()
		verdict := validate.Verdict{Check: "handles stay valid", Looked: len(mounts)}
		for i, m := range mounts {
			if failures[i] != nil {
				verdict.Violations = append(verdict.Violations, validate.Violation{Subject: m.share, Message: failures[i].Error()})
			}
			_, deleteErr := r.world.API.Shares().DeleteShare(ctx, &pb.DeleteShareRequest{Share: m.share, Now: true})
			err = errors.Join(err, deleteErr)
		}
		outcome.Verdicts = append(outcome.Verdicts, verdict)
		return outcome, err
	}
}

func (r *run) mountNewShare(ctx context.Context, name string, server *local.Server) (m mount, err error) {
	m.share = name
	created, err := r.world.API.Shares().CreateShare(ctx, &pb.CreateShareRequest{Name: name, Size: 4 << 20, Protocol: string(cairn.ProtocolNFS), Pool: server.Name + "/data"})
	if err != nil {
		return m, err
	}
	id := created.GetShare().GetId()
	if _, err := r.world.API.Access().AllowAccess(ctx, &pb.AllowAccessRequest{Target: &pb.AccessTarget{Share: id}, Kind: "ip", Who: network.ClientGate, Level: "rw"}); err != nil {
		return m, err
	}
	m.Client = nfs.New(nfs.Config{Address: server.NFSAddress(), Path: "/srv/cairn/" + id, Name: name, Timeout: time.Second})
	err = r.retryUntilConvergenceTimeout(ctx, "its file handle", func(ctx context.Context) (err error) {
		m.handle, err = m.RootHandle(ctx)
		return err
	})
	return m, err
}

// awaitServer sends the handle until a restarted server replies, as a hard mount does.
func (m mount) awaitServer(ctx context.Context, timeout time.Duration) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	// The old Ganesha may outlive its server for a moment.
	for hasWaited := false; ; local.Pause(ctx, handleInterval) {
		err := m.CheckHandle(ctx, m.handle)
		if err == nil && hasWaited || errors.Is(err, nfs.ErrAnswer) || ctx.Err() != nil {
			return err
		}
		hasWaited = err != nil
	}
}
