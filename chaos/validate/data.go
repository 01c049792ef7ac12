package validate

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/cairn-storage/cairn/chaos/model"
)

// OneWriter checks that at most one replica of a share was writable at any time. It relies on the
// replicas' acknowledgements instead of the cluster's status. In each epoch, only one node may
// acknowledge writes. Once a write is acknowledged, no later write may be acknowledged in an older
// epoch.
//
// NFS, NBD and NVMe acknowledgements carry no epoch, so NothingLost covers them instead. If the old
// replica acknowledges such a write after a failover, the record is missing from the share.
func OneWriter(acks []model.Ack) []Violation {
	var found []Violation
	for share, all := range groupByShare(acksWithEpoch(acks)) {
		nodes := map[uint64]model.Ack{}
		for _, ack := range all {
			first, known := nodes[ack.Epoch]
			switch {
			case ack.Node == "" || ack.Epoch == 0:
				found = append(found, newViolation(share, "record %d was acknowledged without a node or epoch", ack.Record))
			case known && first.Node != ack.Node:
				found = append(found, newViolation(share, "in epoch %d node %s has acknowledged record %d, and node %s record %d",
					ack.Epoch, first.Node, first.Record, ack.Node, ack.Record))
			case !known:
				nodes[ack.Epoch] = ack
			}
		}
		found = append(found, findStaleEpochWrites(share, all)...)
	}
	return sortBySubject(found)
}

// acksWithEpoch returns the acknowledgements whose protocol reports a node and epoch, which
// excludes NFS and NBD.
func acksWithEpoch(acks []model.Ack) []model.Ack {
	return slices.DeleteFunc(slices.Clone(acks), func(a model.Ack) bool { return !a.HasEpoch() })
}

// findStaleEpochWrites reports acknowledged writes that started after a newer epoch had
// acknowledged a write.
func findStaleEpochWrites(share string, acks []model.Ack) []Violation {
	byReturn := slices.SortedFunc(slices.Values(acks), func(a, b model.Ack) int { return cmp.Compare(a.Return, b.Return) })
	byCall := slices.SortedFunc(slices.Values(acks), func(a, b model.Ack) int { return cmp.Compare(a.Call, b.Call) })
	var found []Violation
	var newest model.Ack
	next := 0
	for _, ack := range byCall {
		for ; next < len(byReturn) && byReturn[next].Return < ack.Call; next++ {
			if byReturn[next].Epoch > newest.Epoch {
				newest = byReturn[next]
			}
		}
		if ack.Epoch < newest.Epoch {
			found = append(found, newViolation(share, "node %s has acknowledged record %d in epoch %d, begun %s after node %s had acknowledged record %d in epoch %d",
				ack.Node, ack.Record, ack.Epoch, ack.Call-newest.Return, newest.Node, newest.Record, newest.Epoch))
		}
	}
	return found
}

// takeoverTolerance is the allowed error in the time of a takeover, which is reported in
// milliseconds by a different clock on the same machine.
const takeoverTolerance = 100 * time.Millisecond

// NothingLost checks that every acknowledged record is in its share at the end, with the correct
// content. Each failover reports a period whose writes may be lost. A record from such a period may
// be missing from the share. It must then be in a diverged snapshot (unreplicated writes saved
// after the failover), unless a disk was wiped. A planned promotion permits no loss.
func NothingLost(acks []model.Ack, takeovers []model.Takeover, shares []model.Contents) []Violation {
	var found []Violation
	acknowledged := groupByShare(acks)
	for _, share := range shares {
		for _, ack := range acknowledged[share.Share] {
			switch sum, exists := share.Files[ack.Path]; {
			case exists && sum == ack.Sum:
			case exists && !(!ack.HasEpoch() && isInLossWindow(ack, takeovers)):
				// The record has the wrong content, which is a violation. The only exception is an
				// NFS or NBD write shortly before a failover: the standby may have received the
				// file but not yet its data.
				found = append(found, newViolation(share.Share, "record %d (%s) reads %s, and %s was acknowledged %s",
					ack.Record, ack.Path, sum, ack.Sum, describeAckSource(ack)))
			case !isInLossWindow(ack, takeovers):
				found = append(found, newViolation(share.Share, "record %d (%s), acknowledged %s at %s, is lost, and no failover left it behind",
					ack.Record, ack.Path, describeAckSource(ack), ack.Return.Round(time.Millisecond)))
			case share.Kept[ack.Path] != ack.Sum && !share.DiskLost:
				found = append(found, newViolation(share.Share, "record %d (%s), acknowledged %s, was left behind by a failover and is not preserved anywhere",
					ack.Record, ack.Path, describeAckSource(ack)))
			}
		}
		delete(acknowledged, share.Share)
	}
	for share := range acknowledged {
		found = append(found, newViolation(share, "records were acknowledged, but the share's content was not read"))
	}
	return sortBySubject(found)
}

// describeAckSource returns the node and epoch of an acknowledgement, or its protocol if those are
// unknown.
func describeAckSource(ack model.Ack) string {
	if !ack.HasEpoch() {
		return "over " + strings.ToUpper(ack.Protocol)
	}
	return fmt.Sprintf("by node %s in epoch %d", ack.Node, ack.Epoch)
}

// isInLossWindow reports whether a failover was allowed to lose the write. Each failover reports a
// period whose writes may be lost. The write must overlap that period, and the old active replica
// must have acknowledged it. If the write has no epoch, only its time is checked.
func isInLossWindow(ack model.Ack, takeovers []model.Takeover) bool {
	return slices.ContainsFunc(takeovers, func(t model.Takeover) bool {
		before := ack.Call <= t.At+takeoverTolerance && (!ack.HasEpoch() || ack.Epoch <= t.From)
		return t.Share == ack.Share && !t.Planned && before && ack.Return >= t.At-t.LeftBehind-takeoverTolerance
	})
}

// LocksHold checks that a WebDAV lock excludes other clients even when the share moves. It
// tolerates the loss of a lock that was taken so shortly before a failover that it may not have
// been replicated.
func LocksHold(holds []model.Hold, takeovers []model.Takeover) []Violation {
	var found []Violation
	for _, h := range holds {
		// Like an NFS acknowledgement, a LOCK response has no epoch.
		mayBeLost := isInLossWindow(model.Ack{Share: h.Share, Protocol: model.NFS, Call: h.Call, Return: h.Return}, takeovers)
		if h.Broken != "" && !mayBeLost {
			found = append(found, newViolation(h.Share, "%s was locked at %s, and at %s %s", h.Path,
				h.Return.Round(time.Millisecond), h.At.Round(time.Millisecond), h.Broken))
		}
	}
	return sortBySubject(found)
}

// SnapshotsWhole checks that each acknowledged snapshot exists, with identical content, on every
// active or in-sync replica.
func SnapshotsWhole(copies []model.Copy) []Violation {
	var found []Violation
	first := map[string]model.Copy{}
	for _, c := range copies {
		if !c.Counts {
			continue
		}
		name := c.Share + "/" + c.Snapshot
		other, known := first[name]
		switch {
		case c.Sum == "":
			found = append(found, newViolation(name, "is not on node %s, whose replica counts as in sync", c.Node))
		case known && other.Sum != c.Sum:
			found = append(found, newViolation(name, "differs between node %s (%s) and node %s (%s)", other.Node, other.Sum, c.Node, c.Sum))
		case !known:
			first[name] = c
		}
	}
	return sortBySubject(found)
}

func groupByShare(acks []model.Ack) map[string][]model.Ack {
	shares := map[string][]model.Ack{}
	for _, ack := range acks {
		shares[ack.Share] = append(shares[ack.Share], ack)
	}
	return shares
}

func sortBySubject(found []Violation) []Violation {
	slices.SortStableFunc(found, func(a, b Violation) int { return cmp.Compare(a.Subject, b.Subject) })
	return found
}

// setDifference returns the sorted elements of a that are not in b.
func setDifference(a, b []string) []string {
	rest := map[string]bool{}
	for _, name := range a {
		rest[name] = true
	}
	for _, name := range b {
		delete(rest, name)
	}
	return slices.Sorted(maps.Keys(rest))
}
