package iscsi

import (
	"context"
	"fmt"
	"io"
	"slices"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
)

// RegistrationStore has the SCSI persistent reservations of synchronous volumes, for all nodes.
type RegistrationStore interface {
	// Load returns what any earlier primary of the volume has saved, or a later successful Save.
	Load(spec drivers.ExportSpec) []cairn.Registration
	// Save replaces the volume's registrations durably. After an error, it may still take effect.
	Save(ctx context.Context, spec drivers.ExportSpec, all []cairn.Registration) error
	// Report tells the operator why a change of the volume's registrations could be lost, or with
	// nil that it cannot.
	Report(spec drivers.ExportSpec, err error)
}

// Restorer is the interface of a Server whose Open restores TargetConfig.Registrations when it
// creates the writable target. The disk has no other target then.
type Restorer interface {
	Server
	Disconnector
	// Registrations returns the current registrations of an open or paused target, in a fixed order.
	Registrations(cfg TargetConfig) ([]cairn.Registration, error)
	// DelayResponses makes each command that has changed the disk's registrations wait for a call of
	// await to return, until the result is closed.
	DelayResponses(disk Disk, await func()) (io.Closer, error)
	// SaveLeftover calls save, unless that has succeeded before, if the disk was still serving hosts
	// in this epoch when the server started. They may have changed it after its process had died.
	SaveLeftover(disk Disk, epoch uint64, save func([]cairn.Registration) error) error
}

// prepareReservations ensures that a new writable target of a synchronous volume can get the latest
// reservations.
func (e *Exporter) prepareReservations(ctx context.Context, x *export, spec drivers.ExportSpec, wanted []TargetConfig) error {
	store := e.config.Registrations
	if store == nil || isReadOnly(spec) || x.recorder != nil {
		return nil
	}
	server, canRestore := e.config.Server.(Restorer)
	switch {
	case spec.Primary == nil && canRestore: // The leftover would be outdated when the volume becomes synchronous.
		return server.SaveLeftover(DiskOf(spec), spec.Epoch, func([]cairn.Registration) error { return nil })
	case spec.Primary == nil:
		return nil
	case !canRestore:
		if hasWritableTarget(wanted) && len(store.Load(spec)) > 0 {
			return fmt.Errorf("its hosts use SCSI reservations, which this node's iSCSI server cannot restore; promote a replica on a node with lio, or detach all hosts to clear them: %w", cairn.ErrPrecondition)
		}
		return nil
	}
	err := server.SaveLeftover(DiskOf(spec), spec.Epoch, func(all []cairn.Registration) error {
		if slices.Equal(all, store.Load(spec)) {
			return nil
		}
		return store.Save(ctx, spec, all)
	})
	if err != nil {
		return fmt.Errorf("store SCSI reservations: %w", err)
	}
	if hasWritableTarget(wanted) && len(store.Load(spec)) > 0 {
		return x.removeTargets(ctx, server, matchAll) // Only a new disk accepts registrations.
	}
	return nil
}

// ensureRecorder must directly precede the opening of the targets, whose removal closes the recorder.
func (e *Exporter) ensureRecorder(x *export, spec drivers.ExportSpec, wanted []TargetConfig) {
	if server, ok := e.config.Server.(Restorer); ok && e.config.Registrations != nil && x.recorder == nil && hasWritableTarget(wanted) {
		x.recorder = startRecorder(e, server, spec)
	}
}

// hasWritableTarget relies on Targets, which returns that target first.
func hasWritableTarget(all []TargetConfig) bool { return len(all) > 0 && !all[0].ReadOnly }

// openTarget calls the server's Open method. It first stores any change whose response was never
// sent, because a host that logs in again would see that change, and rely on it.
func (x *export) openTarget(ctx context.Context, server Server, cfg TargetConfig) error {
	r := x.recorder
	if r == nil || cfg.ReadOnly {
		return server.Open(ctx, cfg)
	}
	if !r.isNew() {
		if err := r.save(ctx); err != nil {
			return fmt.Errorf("store SCSI reservations: %w", err)
		}
	}
	cfg.Registrations = r.store.Load(r.spec)
	err := server.Open(ctx, cfg)
	if err == nil {
		r.setTarget(&cfg)
	} else if r.isNew() {
		r.setTarget(nil)
	}
	return err
}

// shutTarget removes a target. The registrations disappear with its hosts, which must not be stored.
func (x *export) shutTarget(ctx context.Context, server Server, cfg TargetConfig) error {
	r := x.recorder
	if r == nil || cfg.ReadOnly {
		return x.stopTarget(ctx, server, server.Shut, cfg.Name)
	}
	r.setTarget(nil)
	if err := x.stopTarget(ctx, server, server.Shut, cfg.Name); err != nil {
		return err
	}
	x.recorder = nil
	return r.close()
}

// removeIncompleteTargets removes the targets after the writable one could not be created or removed.
// It may lack its reservation, so it must not be updated in place.
func (x *export) removeIncompleteTargets(ctx context.Context, server Server) error {
	if x.recorder == nil || !x.recorder.isIncomplete() {
		return nil
	}
	return x.removeTargets(ctx, server, matchAll)
}
