package export

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/record"
	blockvolume "github.com/cairn-storage/cairn/internal/block/volume"
)

// FlushFailures returns the cause for each volume whose flushes all fail because it may have lost
// writes. It does not access any disk.
func (t *Table) FlushFailures() map[cairn.ReplicaID]error {
	t.mu.RLock()
	defer t.mu.RUnlock()
	failures := make(map[cairn.ReplicaID]error)
	for id, v := range t.volumes {
		if err := v.device.layers.FlushFailure(); err != nil {
			failures[id.Replica] = err
		}
	}
	return failures
}

// canForgetFlushFailure reports whether a flush has failed, and spec admits none of the clients
// that may have lost writes. A new connection is not enough: QEMU reconnects, repeats only the flush,
// and would take its success for the durability of the lost writes.
func (v *Volume) canForgetFlushFailure(spec drivers.ExportSpec) bool {
	return v.device.layers.FlushFailure() != nil && !v.isSuspended() && !hasWriter(spec, listWriters(v.settings.Load().Spec))
}

// listWriters returns the IDs of the rules that admit writes.
func listWriters(spec drivers.ExportSpec) (ids []string) {
	for _, r := range spec.Rules {
		if r.Level == cairn.AccessRW && !r.IsIncoming() && !r.State.Denied() {
			ids = append(ids, string(r.ID))
		}
	}
	return ids
}

func hasWriter(spec drivers.ExportSpec, ids []string) bool {
	return slices.ContainsFunc(listWriters(spec), func(id string) bool { return slices.Contains(ids, id) })
}

// failureFile makes a failed flush outlast the export and the process. Its first line is the cause,
// and the others are the rules whose clients may have lost writes. The empty path stores nothing.
type failureFile string

func (t *Table) failureFile(spec drivers.ExportSpec) failureFile {
	if t.config.StateDir == "" || IsReadOnly(spec) {
		return ""
	}
	return failureFile(filepath.Join(t.config.StateDir, "failed-flush-"+string(spec.ID.Replica)))
}

// applyTo makes the flushes of a newly opened volume fail, or forgets the failure if spec admits
// none of its clients.
func (f failureFile) applyTo(layers *blockvolume.Volume, spec drivers.ExportSpec) error {
	if f == "" {
		return nil
	}
	text, err := record.ReadFile(string(f))
	if len(text) == 0 || err != nil {
		return err
	}
	if lines := strings.Split(string(text), "\n"); hasWriter(spec, lines[1:]) {
		layers.FailFlushes(errors.New(lines[0]))
		return nil
	}
	if err := layers.DropCache(); err != nil {
		return err
	}
	return os.Remove(string(f))
}

// storeFlushFailure updates the volume's failureFile if its flushes fail.
func (v *Volume) storeFlushFailure(layers *blockvolume.Volume) {
	cause := layers.FlushFailure()
	if cause == nil || v.failureFile == "" {
		return
	}
	v.failureMu.Lock()
	defer v.failureMu.Unlock()
	lines := append([]string{strings.ReplaceAll(cause.Error(), "\n", "; ")}, listWriters(v.settings.Load().Spec)...)
	text := strings.Join(lines, "\n")
	if text == v.storedFailure {
		return
	}
	if err := record.WriteFile(string(v.failureFile), []byte(text), 0o600); err != nil {
		v.logger.Error("cannot store that a flush has failed; detach the volume's hosts before this server restarts", "err", err)
		return
	}
	v.storedFailure = text
}

// discardLostWrites closes the sessions of a volume whose flush has failed, and evicts its cached
// pages.
func (v *Volume) discardLostWrites(ctx context.Context) error {
	if err := v.shutdown(ctx); err != nil {
		return err
	}
	layers := v.device.layers
	_, err := runCancelable(ctx, func() (struct{}, error) { return struct{}{}, layers.DropCache() }, nil)
	return err
}
