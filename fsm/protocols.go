package fsm

import "github.com/cairn-storage/cairn"

// acceptsProtocol reports whether every node knows the protocol. The others would reject a command
// that names it, and get another state.
func (v *View) acceptsProtocol(p cairn.Protocol) bool { return v.hasVersion(p.Traits().Since) }

// checkProtocolAccepted returns an error if a command names a protocol that some node lacks. A node
// that has the command also has all protocols that are not newer.
func (v *View) checkProtocolAccepted(c Command, ref cairn.Ref, p cairn.Protocol) error {
	if p.Traits().Since > Version(c) && !v.acceptsProtocol(p) {
		return wrapf(cairn.ErrNotSupported, "%s: protocol %s can be used when every node is upgraded", ref, p)
	}
	return nil
}

// CheckProtocolServesType rejects a type whose guarantees need a fence that the share's protocol
// lacks. A synchronous volume needs one even without failovers: when its primary stops, the node
// fails the waiting requests, and no host may receive those errors.
func CheckProtocolServesType(s *cairn.Share, t *cairn.ShareType) error {
	const advice = "use a type without synchronous replication and with failover=manual, or another protocol"
	switch traits := s.Protocol.Traits(); {
	case !traits.BypassesFilter:
		return nil
	case t.Failover == cairn.FailoverAuto:
		return wrapf(cairn.ErrNotSupported, "%s: type %s fails over automatically, but no packet filter can fence the hosts of %s, and they cannot follow to another node; %s", s.Ref(), t.Name, traits.Title, advice)
	case t.Replication == cairn.ReplicationSync:
		return wrapf(cairn.ErrNotSupported, "%s: type %s is synchronous, but the hosts of %s would get I/O errors when its primary stops; %s", s.Ref(), t.Name, traits.Title, advice)
	case hasServerRateLimit(t):
		return wrapf(cairn.ErrNotSupported, "%s: type %s limits operations or bytes per second, but the hosts of %s would get I/O errors when the server stops; use a type with consumer=front-end, or another protocol",
			s.Ref(), t.Name, traits.Title)
	}
	return nil
}
