package traffic

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"time"

	"github.com/cairn-storage/cairn/chaos/local"
	"github.com/cairn-storage/cairn/chaos/model"
	"github.com/cairn-storage/cairn/internal/testkit/nfsclient"
)

// finishTimeout is how long the last call of a mount may take after all faults are healed.
const finishTimeout = time.Minute

// mountWorkload is what one client does on the mirrored share.
type mountWorkload interface {
	// step makes one change at most.
	step(context.Context) error
	// verify reads all that the workload has changed.
	verify(context.Context) error
	// finish records what is still in progress.
	finish()
}

// mountedClient keeps the mirrored share mounted for the whole run, like a hard mount.
type mountedClient struct {
	worker
	client    *nfsclient.Client
	workload  mountWorkload
	hasFailed bool
}

// addMountedClients adds a client that changes names and attributes, and two that compete for a lock.
func (t *Traffic) addMountedClients(ctx context.Context, share *Share) error {
	host, _, _ := strings.Cut(t.config.NFS.Service, "/")
	shared := new(lockedFile)
	for i := range 3 {
		a, err := t.newWorker()
		if err != nil {
			return err
		}
		m := &mountedClient{worker: a}
		config := nfsclient.Config{Address: net.JoinHostPort(host, nfsPort), Path: "/srv/cairn/" + share.ID, Name: fmt.Sprintf("%s client %d", t.config.Prefix, a.number)}
		config.WaitsForSpace = true // A fault fills pools.
		if err := local.Await(ctx, "share "+share.Name+" at its service address", func(ctx context.Context) (_ bool, err error) {
			m.client, err = nfsclient.Mount(ctx, config)
			return err == nil, err
		}); err != nil {
			return err
		}
		if t.mounts = append(t.mounts, m); i == 0 {
			m.workload, err = newOrganizer(ctx, m)
		} else {
			m.workload, err = newLocker(ctx, m, shared)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// run repeats the workload until ctx is done. Only the end of calls interrupts a step. After an
// error the state of the files is unknown, so the client stops.
func (m *mountedClient) run(ctx, calls context.Context) {
	defer m.workload.finish()
	for !m.hasFailed && m.sleepBetweenOps(ctx) {
		began := m.Now()
		err := m.workload.step(calls)
		m.recordCall(began, err)
		m.hasFailed = err != nil
	}
}

func (m *mountedClient) recordCall(began time.Duration, err error) {
	now := m.Now()
	m.updateMounts(func(h *model.MountHistory) {
		h.Calls, h.Longest = h.Calls+1, max(h.Longest, now-began)
		if err != nil {
			h.Errors = append(h.Errors, fmt.Sprintf("client %d, from %s to %s: %v", m.number, began.Round(time.Millisecond), now.Round(time.Millisecond), err))
		}
	})
}

func (m *mountedClient) recordRead(path, found, acknowledged string) {
	read := model.FileRead{Path: path, At: m.Now(), Found: found, Acknowledged: acknowledged}
	m.updateMounts(func(h *model.MountHistory) { h.Reads = append(h.Reads, read) })
}

// VerifyMounts adds a last read by each client of the mirrored share to the history.
func (t *Traffic) VerifyMounts(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, finishTimeout)
	defer cancel()
	for _, m := range t.mounts {
		if began := t.Now(); !m.hasFailed {
			m.recordCall(began, m.workload.verify(ctx))
		}
	}
}

// mountEndpoint writes and reads records through a mount, which outlives it.
type mountEndpoint struct{ *mountedClient }

func (d mountEndpoint) Put(ctx context.Context, name string, content []byte) (Committer, error) {
	began, err := d.Now(), d.client.WriteFile(ctx, name, content)
	if ctx.Err() == nil || !errors.Is(err, context.Cause(ctx)) {
		d.recordCall(began, err)
	}
	return Committer{}, err
}

func (d mountEndpoint) Get(ctx context.Context, name string) ([]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, putTimeout)
	defer cancel()
	return d.client.ReadFile(ctx, name)
}

func (d mountEndpoint) List(ctx context.Context) ([]string, error) {
	ctx, cancel := context.WithTimeout(ctx, putTimeout)
	defer cancel()
	names, err := d.client.List(ctx, "")
	return slices.DeleteFunc(names, func(name string) bool { return !strings.HasPrefix(name, recordPrefix) }), err
}

func (mountEndpoint) Close() {}
