package node

import (
	"cmp"
	"context"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cluster"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/fsm"
)

// registrationStore implements iscsi.RegistrationStore in the replicated state.
type registrationStore struct {
	member *cluster.Node
	record func(cairn.ReplicaID, error)
}

func (s registrationStore) Report(spec drivers.ExportSpec, err error) { s.record(spec.ID.Replica, err) }

// Load needs no quorum. This node has seen the command that started its primary, and with it all
// that earlier primaries have saved.
func (s registrationStore) Load(spec drivers.ExportSpec) []cairn.Registration {
	if set := s.member.View().MirrorSet(spec.Share); set != nil {
		return set.Registrations
	}
	return nil
}

// Save does nothing until all nodes are upgraded, or once the volume has stopped being synchronous.
// Hosts must still be able to use reservations then.
func (s registrationStore) Save(ctx context.Context, spec drivers.ExportSpec, all []cairn.Registration) error {
	view, node := s.member.View(), s.member.Identity().Node
	set := view.MirrorSet(spec.Share)
	if set == nil || view.CommandVersion() < fsm.RegistrationsVersion {
		return nil
	}
	// Check the local view first, because even a rejected command is a log entry.
	if row := view.Replica(spec.ID.Replica); row == nil || row.Epoch != spec.Epoch || row.Role != cairn.RoleActive {
		return cairn.ErrStale
	}
	result, err := s.member.Apply(ctx, fsm.Meta{At: time.Now().UnixNano(), Actor: "node/" + string(node)},
		&fsm.SetRegistrations{Node: node, Replica: spec.ID.Replica, Epoch: spec.Epoch, Version: set.RegistrationsVersion, Registrations: all})
	if err == nil && (result.Index == 0 || s.member.View().Index() < result.Index) {
		_, err = s.member.ReadView(ctx)
	}
	return cmp.Or(err, result.Err)
}
