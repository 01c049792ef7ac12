package leader

import (
	"maps"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors/share"
	"github.com/cairn-storage/cairn/fsm"
)

// reunions remembers where the shares of each server have failed, so that the server does not follow
// them in circles.
type reunions struct {
	nodes   map[cairn.ShareServerID]cairn.NodeID // of all servers, at the last observation
	servers map[cairn.ShareServerID]*reunion
}

// reunion is the record of a server that has, or recently had, a stranded share on a volume.
type reunion struct {
	strandedAt time.Time                // when such a share was last seen
	epochs     map[cairn.ShareID]uint64 // in which each share was last seen as stranded
	abandoned  map[cairn.ReplicaID]bool
	triedAt    map[cairn.ReplicaID]time.Time
}

// observe records the replicas that shares have abandoned. It forgets a server that has had all its
// shares for rest.
func (r *reunions) observe(view *fsm.View, rest time.Duration) {
	if r.servers == nil {
		r.servers = make(map[cairn.ShareServerID]*reunion)
	}
	for s := range view.StrandedShares() {
		server := view.ShareServer(s.Server)
		if server == nil || !s.IsOnVolume {
			continue
		}
		record := r.servers[server.ID]
		if record == nil {
			record = &reunion{epochs: make(map[cairn.ShareID]uint64), abandoned: make(map[cairn.ReplicaID]bool), triedAt: make(map[cairn.ReplicaID]time.Time)}
			r.servers[server.ID] = record
		}
		// If the server has moved, it is the server that has left the share.
		epoch, left := view.Replica(s.Active).Epoch, view.ReplicaOn(s, server.Node)
		if epoch != record.epochs[s.ID] && r.nodes[server.ID] == server.Node && left != nil {
			record.abandoned[left.ID] = true
		}
		record.epochs[s.ID], record.strandedAt = epoch, time.Now()
	}
	r.nodes = make(map[cairn.ShareServerID]cairn.NodeID, len(r.nodes))
	for server := range view.ShareServers("") {
		r.nodes[server.ID] = server.Node
	}
	for id, record := range r.servers {
		maps.DeleteFunc(record.triedAt, func(id cairn.ReplicaID, at time.Time) bool {
			row := view.Replica(id)
			return time.Since(at) >= rest || row == nil || row.Role == cairn.RoleActive && !record.abandoned[id]
		})
		if time.Since(record.strandedAt) >= rest {
			delete(r.servers, id)
		}
	}
}

// recordPromotion notes that a reunion has started to promote the replica.
func (r *reunions) recordPromotion(view *fsm.View, to *cairn.Replica) {
	if record := r.servers[view.Share(to.Share).Server]; record != nil {
		record.triedAt[to.ID] = time.Now()
	}
}

func (r *reunions) history(id cairn.ShareServerID) (h share.ServerHistory) {
	if record := r.servers[id]; record != nil {
		h.Abandoned, h.Tried = record.abandoned, make(map[cairn.ReplicaID]bool)
		for id := range record.triedAt {
			h.Tried[id] = true
		}
	}
	return h
}
