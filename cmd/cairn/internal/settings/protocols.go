package settings

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

// Servers are the node's servers of protocols. A nil setting means that the protocol is disabled.
type Servers interface {
	// Running returns the setting with which the protocol's server was started.
	Running(protocol cairn.Protocol) *cairn.Setting
	// HasSameEffect reports whether two settings configure the same server.
	HasSameEffect(a, b *cairn.Setting) bool
	// Check returns an error if this machine cannot serve row. It changes nothing.
	Check(ctx context.Context, row *cairn.Setting) error
	// CheckInstalled returns an error if a running protocol lacks a package.
	CheckInstalled(ctx context.Context, protocol cairn.Protocol) error
	// ConfigureShareServers and Stop return cairn.ErrInUse, and change nothing, if clients could notice.
	ConfigureShareServers(row *cairn.Setting) error
	Stop(ctx context.Context, protocol cairn.Protocol) error
	Start(ctx context.Context, row *cairn.Setting) error
	// Register publishes the protocols of the node's pools. After an error it retries in the background.
	Register(ctx context.Context)
}

// applyProtocol makes the node serve a protocol with the values of row, or stop it if row is nil. A
// running server stays as it is until the new values have passed the checks and no client uses it.
func (r *Reconciler) applyProtocol(ctx context.Context, protocol cairn.Protocol, row *cairn.Setting) error {
	r.switching.Lock()
	defer r.switching.Unlock()
	section := string(protocol)
	if old := r.Servers.Running(protocol); r.Servers.HasSameEffect(old, row) {
		if err := r.Store.save(section, row); err != nil || row == nil {
			return err
		}
		// Share servers may have accepted the values that this setting undoes.
		if err := r.Servers.ConfigureShareServers(old); errors.Is(err, cairn.ErrInUse) {
			return keepsOldValuesError(err)
		} else if err != nil {
			return err
		}
		return r.Servers.CheckInstalled(ctx, protocol)
	}
	var err error
	if row != nil {
		if err = r.Servers.Check(ctx, row); err == nil {
			err = r.Store.save(section, row)
		}
		if err != nil {
			return err
		}
		err = r.Servers.ConfigureShareServers(row)
	}
	if err == nil {
		err = r.Servers.Stop(ctx, protocol)
	}
	switch {
	case errors.Is(err, cairn.ErrInUse) && row == nil:
		return waitingError{fmt.Errorf("the node keeps the protocol, because %s; enable it again, or delete that", DescribeFailure(err))}
	case errors.Is(err, cairn.ErrInUse) && (protocol.Traits().Forwarded || protocol.Traits().Multipath):
		return waitingError{fmt.Errorf("the node keeps the old values, because %s; restart the nodes one at a time", DescribeFailure(err))}
	case errors.Is(err, cairn.ErrInUse):
		return keepsOldValuesError(err)
	case err != nil:
	case row == nil:
		err = r.Store.save(section, nil)
	default:
		err = r.Servers.Start(ctx, row)
	}
	// The state "applied" promises that shares can be placed, so it waits for the new pool records.
	r.Servers.Register(ctx)
	return err
}

func keepsOldValuesError(err error) error {
	return waitingError{fmt.Errorf("the node keeps the old values, because %s; move its active replicas to other nodes, or restart it", DescribeFailure(err))}
}

// findFirstProtocol returns the setting of a first protocol that the node keeps although the cluster
// lacks it, or nil. The founder is about to enable it. Any other node follows a cluster whose nodes
// have the protocol in their files, and not one that has disabled it.
func (r *Reconciler) findFirstProtocol(v *fsm.View, section string) *cairn.Setting {
	row, protocol := r.Store.Saved(section), cairn.Protocol(section)
	if updatedAt(row) != firstVersion {
		return nil
	}
	isInUse := r.IsFounder
	for node := range v.Nodes() {
		for pool := range v.PoolsOf(node.ID) {
			isInUse = isInUse || node.ID != r.Node && slices.Contains(pool.Protocols, protocol)
		}
	}
	for share := range v.Shares("") {
		if isInUse = isInUse || share.Protocol == protocol; isInUse {
			break
		}
	}
	if !isInUse {
		return nil
	}
	return row
}

// enableInCluster stores a first protocol for all nodes. The node then saves the cluster's setting
// in its place, so it never enables the protocol again.
func (r *Reconciler) enableInCluster(ctx context.Context, section string) error {
	meta := fsm.Meta{At: time.Now().UnixNano(), Actor: "node/" + string(r.Node)}
	result, err := r.Cluster.Apply(ctx, meta, &fsm.PutSetting{Setting: cairn.Setting{Section: section}})
	if err := cmp.Or(err, result.Err); err != nil {
		return fmt.Errorf("it is not set for the cluster yet (%w); run: cairn protocol enable %s", err, section)
	}
	return nil
}
