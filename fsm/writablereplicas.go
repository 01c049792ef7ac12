package fsm

import "github.com/cairn-storage/cairn"

// A share with writable replicas is a mirrored share whose address follows its primary, so that
// address is a location of each replica. A share gets such a type only together with an address.
// It can lose the address later, and the API then stops calling its replicas writable.

// writableReplicasVersion is the command version from which a type can have writable replicas.
const writableReplicasVersion = 11

// HasWritableReplicas reports whether the share's locations are those of all its replicas.
func (v *View) HasWritableReplicas(s *cairn.Share) bool {
	t := v.Type(s.Type)
	return t != nil && t.HasWritableReplicas && v.hasAddressOrServer(s)
}

func (v *View) hasAddressOrServer(s *cairn.Share) bool {
	return s.Network != "" || v.ServiceAddress(s.ID).IsValid()
}

func (tx *Tx) checkWritableType(t *cairn.ShareType) error {
	switch {
	case !t.HasWritableReplicas:
	case !tx.hasVersion(writableReplicasVersion):
		return wrapf(cairn.ErrNotSupported, "type %s: writable replicas can be used when every node is upgraded", t.Name)
	case t.Format != cairn.FormatFiles:
		return wrapf(cairn.ErrNotSupported, "type %s: only file shares can have writable replicas; use replication sync", t.Name)
	case t.Replication != cairn.ReplicationSync || t.Failover != cairn.FailoverAuto:
		return wrapf(cairn.ErrInvalid, "type %s: writable replicas are synchronous, and need no promotion; use failover=auto, or replication sync", t.Name)
	}
	return nil
}

// checkWritableTypeChange rejects a new type with writable replicas for a share that would have no
// address. Only a conversion assigns one, because it disconnects the clients anyway.
func (v *View) checkWritableTypeChange(s *cairn.Share, t *cairn.ShareType) error {
	switch {
	case !t.HasWritableReplicas || v.Type(s.Type).HasWritableReplicas || v.hasAddressOrServer(s) || s.IsVolume():
	case !NeedsConversion(s, t):
		return wrapf(cairn.ErrPrecondition, "%s: has no service address, which the writable replicas of type %s need; give it a type with failover=auto and an address first", s.Ref(), t.Name)
	case !v.AddressAfterConversion(s, t).IsValid():
		return noAddressForWritableError(s, t)
	}
	return nil
}

func noAddressForWritableError(s *cairn.Share, t *cairn.ShareType) error {
	return wrapf(cairn.ErrPrecondition, "%s: the writable replicas of type %s need a service address, but project %s has no free one for %s; an administrator can add an address range",
		s.Ref(), t.Name, s.Project, s.Protocol)
}
