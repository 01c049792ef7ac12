package shareserver

import (
	"context"
	"iter"
	"reflect"
	"slices"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors"
	"github.com/cairn-storage/cairn/fsm"
)

// nodeKey is the ID of the actor that does the work which belongs to no single server.
const nodeKey = "node"

// reconcileNode declares which servers this node can run, and removes the files of servers that
// left it while Cairn was not running.
func (a *Actor) reconcileNode(ctx context.Context, view *fsm.View) error {
	declare := &fsm.DeclareServerSupport{Node: a.cfg.Node, Support: a.cfg.Support}
	node := view.Node(a.cfg.Node)
	if node != nil && view.CommandVersion() >= fsm.Version(declare) && !reflect.DeepEqual(node.ShareServers, a.cfg.Support) {
		if err := a.propose(ctx, declare); err != nil {
			return err
		}
	}
	return a.cfg.RemoveState(func(id cairn.ShareServerID) bool {
		row := a.cfg.Cluster.View().ShareServer(id)
		return row != nil && row.RunsOn(a.cfg.Node)
	})
}

// KeysToWake yields the keys of the node's actors that the changes affect. It is a wake.Source.
func (a *Actor) KeysToWake(v *fsm.View, _ cairn.NodeID, changes []fsm.Change) iter.Seq[actors.Key] {
	var keys []actors.Key
	add := func(id cairn.ShareServerID) {
		if a.concernsNode(v, id) {
			keys = append(keys, actors.Key{Kind: cairn.KindShareServer, ID: string(id)})
		}
	}
	if changes == nil || slices.ContainsFunc(changes, func(c fsm.Change) bool { return c.Table == fsm.TableNodes }) {
		keys = append(keys, actors.Key{Kind: cairn.KindShareServer, ID: nodeKey})
		for row := range v.ShareServers("") {
			if changes == nil || row.UnusedSince != 0 || row.Move.Running() {
				add(row.ID)
			}
		}
	}
	if changes == nil {
		for _, id := range a.instanceIDs() {
			add(id)
		}
	}
	if changes == nil || slices.ContainsFunc(changes, func(c fsm.Change) bool { return needsSweep(v, c) }) {
		keys = append(keys, actors.Key{Kind: cairn.KindShareServer, ID: portsKey})
	}
	hasInstances := len(a.instanceIDs()) > 0
	for _, change := range changes {
		if change.Table == fsm.TableShareServers {
			add(cairn.ShareServerID(change.Key))
		} else if hasInstances {
			if server := serverOfChangedShare(v, change); server != nil && server.Move.Running() {
				add(server.ID)
			}
		}
	}
	return slices.Values(keys)
}

// serverOfChangedShare returns the server of the share whose row, task or replica has changed.
func serverOfChangedShare(v *fsm.View, change fsm.Change) *cairn.ShareServer {
	id := cairn.ShareID(change.Key)
	if change.Table == fsm.TableReplicas {
		if r := v.Replica(cairn.ReplicaID(change.Key)); r != nil {
			id = r.Share
		}
	}
	if share := v.Share(id); share != nil && share.Server != "" {
		return v.ShareServer(share.Server)
	}
	return nil
}

func (a *Actor) concernsNode(v *fsm.View, id cairn.ShareServerID) bool {
	if row := v.ShareServer(id); row != nil && (row.Node == a.cfg.Node || row.Holder == a.cfg.Node) {
		return true
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.instances[id] != nil
}

func (a *Actor) instanceIDs() (ids []cairn.ShareServerID) {
	a.mu.Lock()
	defer a.mu.Unlock()
	for id := range a.instances {
		ids = append(ids, id)
	}
	return ids
}

// Interrupt cancels the slow steps of servers that are leaving the node or are no longer to leave
// their domain. The next node would otherwise wait for a domain controller that does not respond.
func (a *Actor) Interrupt(v *fsm.View, changes []fsm.Change) {
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, change := range changes {
		id := cairn.ShareServerID(change.Key)
		if in := a.instances[id]; change.Table == fsm.TableShareServers && in != nil && in.interrupt != nil {
			if row := v.ShareServer(id); row == nil || !row.RunsOn(a.cfg.Node) || row.Want == cairn.Released {
				in.interrupt()
			}
		}
	}
}

// interruptible returns a context that Interrupt can cancel.
func (a *Actor) interruptible(ctx context.Context, in *instance) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(ctx)
	a.update(func() { in.interrupt = cancel })
	return ctx, cancel
}

// wakeReplicas makes the actors of the server's replicas export them now, not after their backoff.
func (a *Actor) wakeReplicas(v *fsm.View, server *cairn.ShareServer) {
	a.cfg.ExportsChanged()
	for share := range v.SharesOfServer(server) {
		if r := v.ReplicaOn(share, a.cfg.Node); r != nil {
			a.cfg.Wake(actors.Key{Kind: cairn.KindReplica, ID: string(r.ID)})
		}
	}
}
