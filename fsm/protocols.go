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
