package fence

import (
	"context"
	"log/slog"
	"os"
	"sync"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cluster/lease"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/tool"
)

func (n *network) startHelperProcess() *tool.Process {
	n.t.Helper()
	child, err := tool.Start(tool.Spec{Name: os.Args[0], Args: []string{"-test.run=^TestFenceHelperProcess$"}, Env: []string{helperProcessEnv + "=1"}, Stderr: os.Stderr, OwnGroup: true})
	if err != nil {
		n.t.Fatal(err)
	}
	n.t.Cleanup(func() { _ = child.Kill() })
	return child
}

// TestFenceHelperProcess is not a real test. It is the child process that
// TestRootGateExpiresWithoutRenewal pauses and kills. It renews its own lease with a simulated
// heartbeat.
func TestFenceHelperProcess(t *testing.T) {
	if os.Getenv(helperProcessEnv) == "" {
		t.Skip("is started by TestRootGateExpiresWithoutRenewal")
	}
	var holder lease.Holder
	beat := func() { holder.Grant(lease.Boottime(), 0, ttl) }
	beat()
	go func() {
		for range time.Tick(50 * time.Millisecond) {
			beat()
		}
	}()
	logger := slog.New(slog.NewTextHandler(os.Stderr, nil))
	spec := newFencedSpec("r1", 1)
	server := &fakeServer{}
	k, err := NewFencedExporter(t.Context(), Config{
		Exporter: server, Guard: server, Gate: &Gate{Runner: tool.NewMachine(), Table: "cairn_nfs", Port: 2049},
		Addresses: &Addresses{Announce: Announce, Logger: logger},
		Lease:     func() time.Duration { return holder.Left(lease.Boottime()) }, Settle: func(context.Context) error { return nil }, Logger: logger,
	})
	for err == nil {
		if _, err = k.Export(t.Context(), spec); err == nil {
			break
		}
		logger.Warn("again", "error", err)
		err = nil
	}
	if err != nil {
		t.Fatal(err)
	}
	k.Run(t.Context())
}

// fakeServer is an exporter whose exports are never removed, and a guard that allows everything.
type fakeServer struct {
	mu    sync.Mutex
	specs []drivers.ExportSpec
}

func (s *fakeServer) Export(_ context.Context, spec drivers.ExportSpec) ([]cairn.ExportLocation, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.specs = []drivers.ExportSpec{spec}
	return nil, nil
}
func (s *fakeServer) Unexport(context.Context, drivers.ExportID) error { return nil }
func (s *fakeServer) Exports(context.Context) ([]drivers.ExportSpec, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.specs, nil
}
func (s *fakeServer) Fence(context.Context, cairn.ReplicaID, uint64) error { return nil }
func (s *fakeServer) Check(cairn.ReplicaID, uint64) error                  { return nil }
