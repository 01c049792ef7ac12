package replica

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/internal/block/volume"
)

// A replica that is created from a snapshot in another pool first receives that snapshot, as a
// standby would. It then detaches from its source: it reverts to the snapshot and deletes its local
// copy of it. The pool therefore records all progress across a crash. A replica that is not ready,
// or still has the source's snapshot, is incomplete, and the actor always resumes its creation.

// NeedsCopy reports whether the replica has yet to be created by receiving a snapshot, rather than
// by cloning one in its own pool.
func NeedsCopy(v *fsm.View, row *cairn.Replica) bool {
	if row == nil || row.Role != cairn.RoleActive || row.Want.Source == "" || row.Have.Presence == cairn.Present {
		return false
	}
	source := v.Replica(row.Want.SourceReplica)
	if source == nil || source.Pool != row.Pool {
		return true
	}
	// Within one pool, transfer the data only for a share copy on a pool whose clones depend on
	// their snapshot. A share copy ends by deleting the source snapshot, which such a clone would
	// prevent.
	share, pool := v.Share(row.Share), v.Pool(row.Pool)
	return share != nil && share.CopyOf != "" && pool != nil && slices.Contains(pool.Capabilities, cairn.CapLinkedClone)
}

// errSourcePending means that the source's node has not yet created the snapshot that the replica
// is copied from.
var errSourcePending = errors.New("is not created yet")

// checkCopySource returns errSourcePending while a share copy must wait for its source snapshot. It
// returns another error if the snapshot cannot be created, and nil if there is nothing to wait for.
func checkCopySource(v *fsm.View, share *cairn.Share, row *cairn.Replica) error {
	instance, origin := v.Instance(row.Want.Source, row.Want.SourceReplica), v.Share(share.CopyOf)
	switch {
	case share.CopyOf == "" || row.Role != cairn.RoleActive || row.Have.Presence == cairn.Present:
		return nil
	case instance == nil || origin == nil:
		return fmt.Errorf("its source is gone: %w", cairn.ErrNotFound)
	case !instance.Fault.Healthy():
		return fmt.Errorf("%s cannot be copied: %w", origin.Ref(), faultError{instance.Fault})
	case instance.Have == cairn.Present:
		return nil
	case !origin.Fault.Healthy():
		return fmt.Errorf("%s cannot be copied: %w", origin.Ref(), faultError{origin.Fault})
	}
	return errSourcePending
}

// FindCopySource returns a replica that can send the snapshot from which the given replica is
// created, or nil if there is none. It prefers the source chosen at creation while that source's
// node is up. A non-empty on argument restricts the search to that node.
func FindCopySource(v *fsm.View, row *cairn.Replica, on cairn.NodeID) (origin *cairn.Replica) {
	for i := range v.InstancesOf(row.Want.Source) {
		r := v.Replica(i.Replica)
		if r == nil || i.Have != cairn.Present || i.Want != cairn.Present || on != "" && r.Node != on {
			continue
		}
		node := v.Node(r.Node)
		up := node != nil && node.State == cairn.NodeUp
		switch {
		case up && r.ID == row.Want.SourceReplica:
			return r
		case up, origin == nil:
			origin = r
		}
	}
	return origin
}

// copier creates a replica from a snapshot of another pool.
type copier struct{ *subject }

// copySnapshot receives the snapshot from which the replica is created.
func (c copier) copySnapshot(ctx context.Context) error {
	row := c.want.Replica
	pool := c.pool()
	receiver, ok := pool.(drivers.Receiver)
	origin := FindCopySource(c.view, row, "")
	switch {
	case !ok || c.cfg.Puller == nil:
		return fmt.Errorf("pool %s: cannot receive: %w", row.Pool, cairn.ErrNotSupported)
	case origin == nil:
		return fmt.Errorf("no replica has the snapshot any more; delete the %s: %w", c.want.Share.Ref().Kind, cairn.ErrNotFound)
	}
	err := c.copyFrom(ctx, receiver, origin)
	isHopeless := errors.Is(err, errDamagedSource)
	// The copy of that replica may be damaged.
	for other := range c.view.ReplicasOf(origin.Share) {
		if !errors.Is(err, cairn.ErrUnavailable) || !isVerifiable(c.view, origin, row.Want.Source) {
			break
		}
		canSend := FindCopySource(c.view, row, other.Node) != nil && c.view.Node(other.Node).State == cairn.NodeUp && !c.view.IsCrossDriver(other, row)
		if other.Node != origin.Node && canSend {
			err = c.copyFrom(ctx, receiver, other)
			isHopeless = isHopeless && errors.Is(err, errDamagedSource)
		}
	}
	if isHopeless {
		return c.blockClone(err)
	}
	return err
}

var errDamagedSource = errors.New("the snapshot is damaged there (use another snapshot or a backup, or promote another replica of the source and clone again)")

func (c copier) copyFrom(ctx context.Context, receiver drivers.Receiver, origin *cairn.Replica) error {
	row := c.want.Replica
	ctx, _, end := startTransfer(ctx, c.subject)
	defer end()
	request := PullRequest{Share: row.Share, Standby: c.id, Epoch: row.Epoch, Version: drivers.StreamVersion(receiver)}
	var err error
	if request.Resume, request.Resuming, err = receiver.Partial(ctx, c.id); err != nil && !errors.Is(err, cairn.ErrNotFound) {
		return fmt.Errorf("check for a partial copy: %w", err)
	}
	_, localErr, err := fetchSnapshot(ctx, c.cfg.Puller, origin.Node, request, func(offer Offer, r io.Reader) error {
		actors.SetStep(ctx, fmt.Sprintf("receive snapshot %s, about %s, from node %s", offer.Snapshot, cairn.FormatSize(offer.Size), c.nodeName(origin.Node)))
		return c.receiveCopy(ctx, receiver, offer, r)
	})
	switch {
	case errors.Is(context.Cause(ctx), errReplicaChanged):
		return fmt.Errorf("%w: %w", errReplicaChanged, cairn.ErrStale)
	case localErr != nil:
		return localErr
	case err == nil:
		return nil
	case errors.Is(err, cairn.ErrNotFound) && request.Resume != "":
		// The interrupted transfer cannot be resumed, because the partial copy does not match the
		// source.
		if err := receiver.Abandon(ctx, c.id, row.Epoch); err != nil {
			return fmt.Errorf("delete the partial copy: %w", err)
		}
	}
	// The error concerns the source, not this replica. Do not wrap it, or its sentinel would be
	// reported as this replica's fault.
	if errors.Is(err, cairn.ErrCorrupt) {
		return fmt.Errorf("node %s: %w: %v: %w", c.nodeName(origin.Node), errDamagedSource, err, cairn.ErrUnavailable)
	}
	return fmt.Errorf("node %s: %v: %w", c.nodeName(origin.Node), err, cairn.ErrUnavailable)
}

func (c copier) receiveCopy(ctx context.Context, receiver drivers.Receiver, offer Offer, r io.Reader) error {
	if offer.Snapshot != c.want.Replica.Want.Source || offer.Base != "" {
		return fmt.Errorf("was offered snapshot %q based on %q: %w", offer.Snapshot, offer.Base, cairn.ErrCorrupt)
	}
	if offer.Resume == "" {
		if err := c.discardPartialStream(ctx, receiver); err != nil {
			return err
		}
	}
	spec := drivers.ReceiveSpec{CreateSpec: c.buildCreateSpec(), Snapshot: offer.Snapshot, Estimate: offer.Size}
	spec.Required = offer.Required
	return receiver.Receive(ctx, spec, r)
}

// detachFromSource reverts a received replica to the source snapshot and deletes that snapshot. The
// replica has never been exported, so repeating the revert after a crash cannot lose client data.
func (c copier) detachFromSource(ctx context.Context, pool drivers.Pool) error {
	row := c.want.Replica
	source := row.Want.Source
	sender, canSend := pool.(drivers.Sender)
	if !canSend {
		return fmt.Errorf("pool %s: cannot delete a snapshot: %w", row.Pool, cairn.ErrNotSupported)
	}
	// Revert only if the source snapshot is intact. If it is partly deleted, an earlier attempt has
	// already completed the revert.
	if snap := c.have.findSnapshot(source); snap.Ready {
		changed, err := sender.Changed(ctx, c.id, source)
		if err != nil {
			return err
		}
		if changed != 0 {
			if err := volume.Revert(ctx, c.ref(row.Epoch), source, false); err != nil {
				return err
			}
		}
	}
	return volume.DeleteSnapshot(ctx, c.ref(row.Epoch), source)
}

// offerCopy answers the pull request of a replica that is being created from a snapshot on this
// node.
func (a *Actor) offerCopy(ctx context.Context, view *fsm.View, row *cairn.Replica, request PullRequest) (Offer, SendFunc, error) {
	if row.Share != request.Share || row.Epoch != request.Epoch {
		return Offer{}, nil, fmt.Errorf("replica %s: belongs to share %s in epoch %d on this node: %w", row.ID, row.Share, row.Epoch, cairn.ErrStale)
	}
	origin := FindCopySource(view, row, a.cfg.Node)
	if origin == nil {
		return Offer{}, nil, fmt.Errorf("snapshot %s: is not available here: %w", row.Want.Source, cairn.ErrStale)
	}
	sender, ok := a.pools()[origin.Pool].(drivers.Sender)
	if !ok {
		return Offer{}, nil, fmt.Errorf("pool %s: cannot send: %w", origin.Pool, cairn.ErrNotSupported)
	}
	if err := checkSnapshotNotTruncated(ctx, view, a.pools()[origin.Pool], origin.ID, row.Want.Source); err != nil {
		return Offer{}, nil, err
	}
	spec := drivers.SendSpec{Snapshot: row.Want.Source, Version: request.Version}
	if request.Resuming == spec.Snapshot {
		spec.Resume = request.Resume
	}
	size, err := sender.SendSize(ctx, origin.ID, spec)
	if err != nil {
		return Offer{}, nil, fmt.Errorf("replica %s: %w", origin.ID, err)
	}
	required, err := readRequiredProperties(ctx, a.pools()[origin.Pool], origin.ID)
	if err != nil {
		return Offer{}, nil, err
	}
	offer := Offer{Snapshot: spec.Snapshot, Resume: spec.Resume, Size: size, Required: required}
	send := func(ctx context.Context, w io.Writer) error { return sender.Send(ctx, origin.ID, spec, w) }
	if !isVerifiable(view, origin, spec.Snapshot) {
		return offer, send, nil
	}
	verify := func(ctx context.Context) error { return a.verifySnapshot(ctx, origin.ID, spec.Snapshot) }
	return offer, func(ctx context.Context, w io.Writer) error { return sendVerified(ctx, w, send, verify) }, nil
}

// readRequiredProperties returns the drivers.CreateSpec.Required for a copy of a replica.
func readRequiredProperties(ctx context.Context, pool drivers.Pool, source cairn.ReplicaID) ([]string, error) {
	if reporter, ok := pool.(drivers.PropertyReporter); ok {
		return reporter.RequiredProperties(ctx, source)
	}
	return nil, nil
}
