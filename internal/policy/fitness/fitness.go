// Package fitness rates how well a replica could serve its share. It is the part of the policy that
// health uses too, so it does not import the state machine. It does not rate a replica's data.
package fitness

import (
	"math/bits"

	"github.com/cairn-storage/cairn"
)

// Defects is the set of a replica's defects. Worse defects have higher bits, so of two sets the
// lower number is the better one, and a defect that both have does not count.
type Defects uint16

// The defects, from the mildest to the worst.
const (
	SlowDisk   Defects = 1 << iota // Its pool is much slower than those of other nodes.
	BrokenLink                     // Its node does not reach another replica.
	Draining                       // Its node is being drained.

	NoAddress   // Its service address has no link, but hosts can connect through other nodes.
	BlockedPort // Other nodes do not reach its port, but clients might.
	NoPath      // A multipath host has no connection to its node.
	Blamed      // Several nodes do not reach its node.
	Stopping    // Its node's server is about to exit.

	UnusablePool  // Its pool has failed, or lacks the protocol, the fence or the share network.
	NoLink        // The only network of its clients has no link.
	FailingServer // Its node cannot run the protocol's server.
)

// FailedChecks are the defects that a node's service checks report.
const FailedChecks = NoAddress | BlockedPort | NoLink | FailingServer

// CannotServe are the defects that keep clients from a replica on a node that works.
const CannotServe = FailedChecks | UnusablePool

// Grade says when a replica may get the active role.
type Grade int

// The grades, from the best to the worst.
const (
	Fit        Grade = iota
	Avoid            // It serves all clients, but the share should not stay there.
	LastResort       // It may serve some clients.
	Unfit
)

// Grade returns the grade of the worst defect.
func (d Defects) Grade() Grade {
	switch {
	case d >= UnusablePool:
		return Unfit
	case d >= NoAddress:
		return LastResort
	case d != 0:
		return Avoid
	}
	return Fit
}

// State is the part of fsm.View that has the detectors' reports.
type State interface {
	Node(cairn.NodeID) *cairn.Node
	Pool(cairn.PoolID) *cairn.Pool
	Share(cairn.ShareID) *cairn.Share
	CheckPoolCanExport(*cairn.Replica) error
	ServiceFailure(*cairn.Replica) *cairn.LoopFailure
	ReachesOtherReplicas(*cairn.Replica) bool
	HostWithoutPath(cairn.ShareID, *cairn.Node) string
}

// Rate returns the defects of a replica. They do not depend on its role.
func Rate(s State, r *cairn.Replica) Defects {
	node := s.Node(r.Node)
	return FailedCheck(s, r) |
		SlowDisk.when(s.Pool(r.Pool).IsSlow()) |
		BrokenLink.when(!s.ReachesOtherReplicas(r)) |
		Draining.when(node.Draining) |
		NoPath.when(s.HostWithoutPath(r.Share, node) != "") |
		Blamed.when(node.Network.IsBlamed) |
		Stopping.when(node.IsStopping && node.State == cairn.NodeUp) |
		UnusablePool.when(s.CheckPoolCanExport(r) != nil)
}

func (d Defects) when(isPresent bool) Defects {
	if isPresent {
		return d
	}
	return 0
}

// FailedCheck returns the defect that the service checks of the replica's node have found, or 0.
func FailedCheck(s State, r *cairn.Replica) Defects {
	switch f := s.ServiceFailure(r); {
	case f == nil:
		return 0
	case f.ID.Loop == cairn.LoopPort:
		return BlockedPort
	case f.ID.Loop != cairn.LoopLink:
		return FailingServer
	case s.Share(r.Share).Protocol.Traits().Gated:
		return NoLink
	}
	return NoAddress
}

// Explain returns the cause of the worst of a replica's defects d, and when that began, if known.
func Explain(s State, r *cairn.Replica, d Defects) (cause string, since int64) {
	if d == 0 {
		return "", 0
	}
	switch worst := Defects(1) << (bits.Len16(uint16(d)) - 1); worst {
	case SlowDisk:
		return "its disk is slow", s.Pool(r.Pool).SlowAt
	case BrokenLink:
		return "it does not reach another replica", 0
	case Draining:
		return "the node is draining", 0
	case NoPath:
		return "host " + s.HostWithoutPath(r.Share, s.Node(r.Node)) + " has no path to the node", 0
	case Blamed:
		return "several nodes do not reach it", s.Node(r.Node).Network.Since
	case Stopping:
		return "the node is stopping", 0
	case UnusablePool:
		return s.CheckPoolCanExport(r).Error(), 0
	default:
		f := s.ServiceFailure(r)
		return f.Message, f.Since
	}
}
