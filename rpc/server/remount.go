package server

import (
	"cmp"
	"fmt"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

// isMounted reports whether a share's clients have state that depends on its server. WebDAV clients
// have none, and the hosts of a volume have their own checks.
func isMounted(s *cairn.Share) bool {
	return s != nil && (s.Protocol == cairn.ProtocolNFS || s.Protocol == cairn.ProtocolSMB)
}

// hasFloatingAddress reports whether a share's address follows it to another node. In a share
// network, it has the address of its server, which moves with all its shares or with its only one.
func hasFloatingAddress(v *fsm.View, s *cairn.Share) bool {
	return v.ServiceAddress(s.ID).IsValid() || s.Network != "" && (v.Type(s.Type).Failover == cairn.FailoverAuto || v.FileServerIn(s.Network) != nil || !v.HasSiblings(s))
}

// remountNotes warns if mounts do not survive when a replica in the pool to becomes active. If to
// is nil, it assumes another node's pool with the same driver.
func remountNotes(v *fsm.View, s *cairn.Share, to *cairn.Pool) []string {
	return describeRemount(v, s, to, false)
}

func describeRemount(v *fsm.View, s *cairn.Share, to *cairn.Pool, isDrain bool) []string {
	if !isMounted(s) {
		return nil
	}
	from := v.Pool(v.Replica(s.Active).Pool)
	// A drain moves a share server with all its shares.
	keepsAddress := hasFloatingAddress(v, s) || s.Network != "" && isDrain
	driver := cmp.Or(to, from).Driver
	switch {
	case !keepsAddress && (to == nil || to.Node != from.Node):
		return []string{"warning: its clients must mount it again at the new location, because its address does not follow it to another node"}
	case s.Protocol != cairn.ProtocolNFS, s.IsOnVolume && keepsAddress:
		return nil
	case s.IsOnVolume || driver != from.Driver:
	case driver == "lvm": // Only the kernel's server serves it, and the blocks are copied.
		return nil
	case driver == "zfs": // The cluster does not record which NFS server a node runs.
		return []string{"warning: if Ganesha serves it, its clients must mount it again; the kernel's NFS server keeps their file handles valid"}
	}
	return []string{"warning: its clients must mount it again, because their file handles become stale"}
}

// revertNotes warns the NFS clients of a share that is reverted. SMB clients reconnect by themselves.
func revertNotes(s *cairn.Share) []string {
	if s == nil || s.Protocol != cairn.ProtocolNFS {
		return nil
	}
	return []string{"warning: its clients must mount it again, because a revert makes their file handles stale"}
}

// restoredAddressNotes warns that a share returns from the recycle bin at another address. In a dry
// run, the share is still deleted.
func restoredAddressNotes(v *fsm.View, s *cairn.Share) []string {
	const reason = "because its deletion has released the old one; its clients must mount it at the new location"
	switch {
	case !isMounted(s):
	case v.HasAssignedAddress(s.ID):
		return []string{fmt.Sprintf("warning: it has the new service address %s, %s", v.ServiceAddress(s.ID).Addr(), reason)}
	case s.Deleted() && v.ShouldGetAddress(s):
		return []string{"warning: it gets a new service address, " + reason}
	}
	return nil
}

// withShareName starts each note with the share's name, for a response about several shares.
func withShareName(s *cairn.Share, notes []string) (named []string) {
	for _, note := range notes {
		named = append(named, fmt.Sprintf("share %s/%s: %s", s.Project, s.Name, note))
	}
	return named
}

// drainNotes returns the remountNotes of the shares that a node serves.
func drainNotes(v *fsm.View, node cairn.NodeID) (notes []string) {
	for _, s := range sharesOnNode(v, node) {
		if active := v.Replica(s.Active); active != nil && active.Node == node {
			notes = append(notes, withShareName(s, describeRemount(v, s, nil, true))...)
		}
	}
	return notes
}

// promotionNotes returns the remountNotes for the promotion of a replica.
func promotionNotes(v *fsm.View, s *cairn.Share, to cairn.ReplicaID) []string {
	switch r := v.Replica(to); {
	case r == nil:
		return remountNotes(v, s, nil)
	case r.ID != s.Active:
		return remountNotes(v, s, v.Pool(r.Pool))
	}
	return nil
}
