package shareserver

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors"
	"github.com/cairn-storage/cairn/drivers"
)

// exportState is what a sandbox exports. Listing the exports of all servers reads only this copy,
// so a hung server delays no other.
type exportState struct {
	exports map[drivers.ExportID]export
	// pending holds the exports with a call in progress, which clients may already reach.
	pending map[drivers.ExportID]export
	calls   uint64 // number of calls that have started or ended
	// hasStartedNFS is true once waitForSiblings has let an export start the NFS server.
	hasStartedNFS bool
}

type export struct {
	protocol cairn.Protocol
	spec     drivers.ExportSpec
}

// Router is the exporter of one protocol for all servers of the node. It passes the exports that
// name no share server to the node's own exporter.
type Router struct {
	actor    *Actor
	protocol cairn.Protocol
	node     drivers.Exporter
}

// Router returns the exporter for a protocol that share servers serve.
func (a *Actor) Router(protocol cairn.Protocol, node drivers.Exporter) *Router {
	return &Router{a, protocol, node}
}

// Export implements drivers.Exporter. It waits for a share server that is starting.
func (r *Router) Export(ctx context.Context, spec drivers.ExportSpec) (locations []cairn.ExportLocation, err error) {
	if spec.Server == "" {
		return r.node.Export(ctx, spec)
	}
	if old := r.actor.findExport(spec.ID); old != nil && old.spec.Server != spec.Server {
		if err := r.Unexport(ctx, spec.ID); err != nil {
			return nil, err
		}
	}
	if err := r.takeFromNode(ctx, spec); err != nil {
		return nil, err
	}
	in, box, err := r.actor.waitUntilReady(ctx, spec.Server)
	if err != nil {
		return nil, err
	}
	e := export{r.protocol, spec}
	defer r.actor.recordArrival(in, spec.Share)()
	if err := r.actor.waitForSiblings(ctx, in, box, e); err != nil {
		return nil, err
	}
	// The guard is checked while the export is pending. So a stale export is either rejected here,
	// or seen by the verification that opens the gate.
	err = r.actor.call(ctx, in, box, e, &e, func(exporter drivers.Exporter) (err error) {
		if err = r.actor.cfg.Guard.Check(spec.ID.Replica, spec.Epoch); err == nil {
			locations, err = exporter.Export(ctx, spec)
		}
		return err
	})
	return locations, err
}

// takeFromNode removes the export that the node's own server has of a share which has been moved to a
// file server. Two servers would not see each other's locks.
func (r *Router) takeFromNode(ctx context.Context, spec drivers.ExportSpec) error {
	view := r.actor.cfg.Cluster.View()
	if share := view.Share(spec.Share); share == nil || view.FileServerIn(share.Network) == nil {
		return nil
	}
	all, err := r.node.Exports(ctx)
	if err != nil || !slices.ContainsFunc(all, func(old drivers.ExportSpec) bool { return old.ID == spec.ID }) {
		return err
	}
	return r.node.Unexport(ctx, spec.ID)
}

// Unexport implements drivers.Exporter.
func (r *Router) Unexport(ctx context.Context, id drivers.ExportID) error {
	found := r.actor.findExport(id)
	if found == nil {
		return r.node.Unexport(ctx, id)
	}
	view, server := r.actor.cfg.Cluster.View(), found.spec.Server
	mustWait := mustClientsWait(view, found.spec)
	if mustWait && r.protocol == cairn.ProtocolNFS && r.actor.admitRestart(view, found) {
		defer r.actor.cfg.Wake(actors.Key{Kind: cairn.KindShareServer, ID: string(server)})
		return r.actor.stop(ctx, found.instance, found.sandbox)
	}
	return r.actor.call(ctx, found.instance, found.sandbox, found.export, nil, func(exporter drivers.Exporter) (err error) {
		if leavesWithServer(view, found.spec.Share) {
			err = r.actor.pauseIfIncomplete(ctx, server, found.instance, found.sandbox, r.protocol, departurePause)
		} else if mustWait {
			err = r.actor.pauseIfIncomplete(ctx, server, found.instance, found.sandbox, r.protocol, r.actor.pauseLimit(server, r.protocol))
		}
		return errors.Join(err, exporter.Unexport(ctx, id))
	})
}

// Exports implements drivers.Exporter.
func (r *Router) Exports(ctx context.Context) ([]drivers.ExportSpec, error) {
	all, err := r.node.Exports(ctx)
	if err != nil {
		return nil, err
	}
	all = slices.Clone(all)
	r.actor.mu.Lock()
	defer r.actor.mu.Unlock()
	for _, in := range r.actor.instances {
		for _, e := range in.exports {
			if e.protocol == r.protocol {
				all = append(all, e.spec)
			}
		}
	}
	slices.SortFunc(all, func(a, b drivers.ExportSpec) int {
		return cmp.Or(cmp.Compare(a.ID.Replica, b.ID.Replica), cmp.Compare(a.ID.Snapshot, b.ID.Snapshot))
	})
	return all, nil
}

// Fence implements drivers.Exporter.
func (r *Router) Fence(ctx context.Context, id cairn.ReplicaID, below uint64) error {
	found := r.actor.findExport(drivers.ExportID{Replica: id})
	if found == nil {
		return r.node.Fence(ctx, id, below)
	}
	var result *export
	if found.spec.Epoch >= below {
		result = &found.export
	}
	return r.actor.call(ctx, found.instance, found.sandbox, found.export, result, func(exporter drivers.Exporter) error { return exporter.Fence(ctx, id, below) })
}

// ExporterOf returns the exporter whose clients can write to the replica, and its share server. The
// exporter is nil if the replica belongs in a share server and is not exported.
func (r *Router) ExporterOf(id cairn.ReplicaID) (drivers.Exporter, cairn.ShareServerID) {
	if found := r.actor.findExport(drivers.ExportID{Replica: id}); found != nil {
		return found.sandbox.Exporter(r.protocol), found.spec.Server
	}
	view := r.actor.cfg.Cluster.View()
	if row := view.Replica(id); row != nil && view.Share(row.Share).Network != "" {
		return nil, ""
	}
	return r.node, ""
}

// waitUntilReady returns a server once it can export. It returns the server's error if it has one.
func (a *Actor) waitUntilReady(ctx context.Context, id cairn.ShareServerID) (*instance, Sandbox, error) {
	for {
		a.mu.Lock()
		in, changed := a.instances[id], a.changed
		var state instance
		if in != nil {
			state = *in
		}
		a.mu.Unlock()
		row := a.cfg.Cluster.View().ShareServer(id)
		switch {
		case row == nil || row.Node != a.cfg.Node:
			return nil, nil, fmt.Errorf("share server %s: has left this node: %w", id, cairn.ErrUnavailable)
		case state.isReady:
			return in, state.sandbox, nil
		case state.err != nil:
			// The cause is not wrapped: its sentinel would be mistaken for one about the share.
			return nil, nil, fmt.Errorf("share server %s: %s: %w", row.Name, cairn.FaultOf(state.err).Message, cairn.ErrUnavailable)
		}
		// After a restart, waiting replicas would otherwise keep their servers' actors from
		// running.
		actors.ReleaseSlot(ctx)
		select {
		case <-changed:
		case <-ctx.Done():
			return nil, nil, fmt.Errorf("share server %s: has not started yet: %w", row.Name, cairn.ErrUnavailable)
		}
	}
}

// call runs a call that changes one export of a sandbox. result is that export after a successful
// call, or nil if the call removes it. After a failure the sandbox is asked instead. If it does not
// respond either, it is stopped, because nothing is known about what it serves.
func (a *Actor) call(ctx context.Context, in *instance, box Sandbox, subject export, result *export, change func(drivers.Exporter) error) error {
	exporter, id := box.Exporter(subject.protocol), subject.spec.ID
	if exporter == nil {
		return fmt.Errorf("share servers on this node do not serve %s: %w", subject.protocol, cairn.ErrNotSupported)
	}
	a.changeExports(in, box, func() { in.pending[id] = subject })
	err := change(exporter)
	// failpoint: changed-export
	if err != nil {
		listed, listErr := listExports(context.WithoutCancel(ctx), box, subject.protocol)
		if listErr != nil {
			defer a.cfg.Wake(actors.Key{Kind: cairn.KindShareServer, ID: string(subject.spec.Server)})
			return errors.Join(err, a.stop(ctx, in, box))
		}
		result = nil
		if e, ok := listed[id]; ok {
			result = &e
		}
	}
	a.changeExports(in, box, func() {
		delete(in.pending, id)
		delete(in.exports, id)
		if result != nil {
			in.exports[id] = *result
		}
	})
	a.resumeIfComplete(ctx, subject.spec.Server, in, subject.protocol)
	return err
}

// changeExports changes the instance's exports, unless its sandbox has exited in the meantime.
func (a *Actor) changeExports(in *instance, box Sandbox, change func()) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if in.sandbox != box {
		return
	}
	if in.exports == nil {
		in.exports, in.pending = make(map[drivers.ExportID]export), make(map[drivers.ExportID]export)
	}
	in.calls++
	change()
}

func listExports(ctx context.Context, box Sandbox, protocol cairn.Protocol) (map[drivers.ExportID]export, error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	specs, err := box.Exporter(protocol).Exports(ctx)
	listed := make(map[drivers.ExportID]export)
	for _, spec := range specs {
		listed[spec.ID] = export{protocol, spec}
	}
	return listed, err
}

// refreshExports updates the copy of a sandbox's exports, so that the replicas' actors repair an
// export whose daemon has lost it. It leaves the copy to the next check if a call overlaps.
func (a *Actor) refreshExports(ctx context.Context, in *instance, box Sandbox) {
	a.mu.Lock()
	calls, known := in.calls, maps.Clone(in.exports)
	a.mu.Unlock()
	listed, current := make(map[cairn.Protocol]map[drivers.ExportID]export), make(map[drivers.ExportID]export)
	for id, old := range known {
		if listed[old.protocol] == nil {
			var err error
			if listed[old.protocol], err = listExports(ctx, box, old.protocol); err != nil {
				return // Sandbox.Check reports a sandbox that does not respond.
			}
		}
		if e, ok := listed[old.protocol][id]; ok {
			current[id] = e
		}
	}
	a.changeExports(in, box, func() {
		if in.calls == calls+1 && len(in.pending) == 0 {
			in.exports = current
		}
	})
}

// foundExport is an export with the server that has it.
type foundExport struct {
	export
	instance *instance
	sandbox  Sandbox
}

// findExport returns an export that clients of a share server may reach, or nil.
func (a *Actor) findExport(id drivers.ExportID) *foundExport {
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, in := range a.instances {
		for _, exports := range []map[drivers.ExportID]export{in.exports, in.pending} {
			if e, ok := exports[id]; ok {
				return &foundExport{e, in, in.sandbox}
			}
		}
	}
	return nil
}

// reachableExports returns the exports that the server's clients may reach.
func (a *Actor) reachableExports(in *instance) (specs []drivers.ExportSpec) {
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, exports := range []map[drivers.ExportID]export{in.exports, in.pending} {
		for _, e := range exports {
			specs = append(specs, e.spec)
		}
	}
	return specs
}
