package iscsi

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
)

// faultyNode is a server and a store with the faults that the lab cannot inject. The server cannot
// delay responses, and fails in the middle of a removal.
type faultyNode struct {
	Restorer
	mu             sync.Mutex
	kernel, stored []cairn.Registration
	saveErr        error
	reported       error
}

func (n *faultyNode) Report(_ drivers.ExportSpec, err error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.reported = err
}

func (n *faultyNode) register(all ...cairn.Registration) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.kernel = all
}

func (*faultyNode) Open(context.Context, TargetConfig) error { return nil }

func (n *faultyNode) Shut(context.Context, string) error {
	n.register()
	return cairn.ErrBusy
}

func (*faultyNode) DelayResponses(Disk, func()) (io.Closer, error) { return nil, cairn.ErrNotSupported }

func (n *faultyNode) Registrations(TargetConfig) ([]cairn.Registration, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.kernel, nil
}

func (n *faultyNode) Load(drivers.ExportSpec) []cairn.Registration {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.stored
}

func (n *faultyNode) Save(_ context.Context, _ drivers.ExportSpec, all []cairn.Registration) error {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.saveErr == nil {
		n.stored = all
	}
	return n.saveErr
}

func TestRecorderReportsChangesThatCouldBeLost(t *testing.T) {
	held := []cairn.Registration{{Initiator: "a", Key: 1, HeldType: 5}}
	for name, c := range map[string]struct {
		kernel        []cairn.Registration
		saveErr, want error
	}{
		"no reservation":   {},
		"stored late":      {kernel: held, want: cairn.ErrNotSupported},
		"cannot be stored": {kernel: held, saveErr: cairn.ErrNoSpace, want: cairn.ErrNoSpace},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				n := &faultyNode{kernel: c.kernel, saveErr: c.saveErr}
				r := startRecorder(NewExporter(Config{Server: n, Registrations: n, Logger: slog.New(slog.DiscardHandler)}), n, drivers.ExportSpec{})
				r.setTarget(&TargetConfig{})
				<-time.After(compareInterval)
				if synctest.Wait(); !errors.Is(n.reported, c.want) {
					t.Errorf("the recorder reports %v, want %v", n.reported, c.want)
				}
				err := r.close()
				if synctest.Wait(); err != nil || n.reported != nil {
					t.Errorf("closing returns %v, and the recorder still reports %v", err, n.reported)
				}
			})
		})
	}
}

func TestRecorderStoresOnlyCompleteTargets(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n, x, spec, targets := &faultyNode{}, &export{}, drivers.ExportSpec{}, []TargetConfig{{}}
		NewExporter(Config{Server: n, Registrations: n, Logger: slog.New(slog.DiscardHandler)}).ensureRecorder(x, spec, targets)
		defer x.recorder.cancel()
		if err := x.openTargets(t.Context(), n, targets); err != nil {
			t.Fatal(err)
		}
		n.register(cairn.Registration{Initiator: "a", Key: 1, HeldType: 5})
		time.Sleep(2 * compareInterval)
		if len(n.Load(spec)) != 1 {
			t.Fatal("a change that the server did not announce is not stored")
		}
		if err := x.removeTargets(t.Context(), n, matchAll); !errors.Is(err, cairn.ErrBusy) {
			t.Fatalf("removal: %v", err)
		}
		time.Sleep(2 * compareInterval)
		if err := x.openTargets(t.Context(), n, targets); !errors.Is(err, errIncompleteTarget) || len(n.Load(spec)) != 1 {
			t.Errorf("a partly removed target: opening returns %v, and %v is stored", err, n.Load(spec))
		}
	})
}
