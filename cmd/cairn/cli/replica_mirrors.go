package cli

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// mirrorView shows the replicas of a synchronous volume, which have no lag.
var mirrorView = view[*pb.Replica]{
	columns: []Column[*pb.Replica]{
		{Header: "NODE", Cell: func(_ formatter, r *pb.Replica) string { return r.GetNode() }},
		{Header: "POOL", Cell: func(_ formatter, r *pb.Replica) string { return r.GetPool() }},
		{Header: "STATE", Cell: func(_ formatter, r *pb.Replica) string {
			state := formatStatus(cmp.Or(r.GetMirror().GetState(), r.GetState()), r.GetFault())
			if r.GetAsync() {
				state += " (async)"
			}
			if isBeingRemoved(r) {
				state += " (deleting)"
			}
			return state
		}},
		{Header: "LATENCY", Cell: formatMirrorLatency},
		{Header: "COMPARED", Cell: formatCatchUp},
		{Header: "ID", Wide: true, Cell: func(_ formatter, r *pb.Replica) string { return r.GetId() }},
		{Header: "EPOCH", Wide: true, Cell: func(_ formatter, r *pb.Replica) string { return formatInt(r.GetEpoch()) }},
		{Header: "ERROR", Cell: func(_ formatter, r *pb.Replica) string {
			return cmp.Or(formatFault(r.GetFault()), sanitizeLine(r.GetMirror().GetError()))
		}},
	},
}

// mirrorSyncView is mirrorView for the rows of ListReplicas. It adds the lag of asynchronous
// standbys, if there are any.
func mirrorSyncView(replicas ...*pb.Replica) view[*pb.ReplicaSync] {
	v := view[*pb.ReplicaSync]{ref: syncView.ref}
	for _, c := range mirrorView.columns {
		cell := func(f formatter, s *pb.ReplicaSync) string { return c.Cell(f, s.GetReplica()) }
		v.columns = append(v.columns, Column[*pb.ReplicaSync]{Header: c.Header, Wide: c.Wide, Cell: cell})
		if c.Header == "LATENCY" && slices.ContainsFunc(replicas, (*pb.Replica).GetAsync) {
			v.columns = append(v.columns, Column[*pb.ReplicaSync]{Header: "LAG", Cell: formatAsyncLag})
		}
	}
	return v
}

func formatAsyncLag(f formatter, s *pb.ReplicaSync) string {
	if !s.GetReplica().GetAsync() {
		return ""
	}
	return formatSyncLag(f, s)
}

// formatCatchUp formats a mirror's progress. Exact output has only the bytes, because scripts parse it.
func formatCatchUp(f formatter, r *pb.Replica) string {
	m := r.GetMirror()
	text := formatReceiveProgress(f, &pb.ReplicaSync{Received: m.GetCompared(), Total: m.GetTotal()})
	switch {
	case f.exact:
	case m.GetQueued():
		text += ", queued"
	case m.GetRemainingMs() > 0:
		text += ", " + formatEstimatedDuration(m.GetRemainingMs()) + " left"
	}
	return text
}

// formatMirrorLatency formats a mirror's latency. Exact output is in microseconds.
func formatMirrorLatency(f formatter, r *pb.Replica) string {
	switch us := r.GetMirror().GetLatencyUs(); {
	case us == 0:
		return ""
	case f.exact:
		return formatInt(us)
	default:
		return fmt.Sprintf("%.2fms", float64(us)/1000)
	}
}

// isBeingRemoved is true for a replaced replica until its node returns, which may be never.
func isBeingRemoved(r *pb.Replica) bool { return r.GetStatus() == string(cairn.StatusDeleting) }

// describeCopies tells how many replicas of a synchronous volume or share are in sync, and how many
// must be.
func describeCopies(isVolume bool, replicas []*pb.Replica, minCopies int32) string {
	members, users := 0, "clients"
	if isVolume {
		users = "hosts"
	}
	replicas = slices.DeleteFunc(slices.Clone(replicas), func(r *pb.Replica) bool { return r.GetAsync() || isBeingRemoved(r) })
	for _, r := range replicas {
		if r.GetState() != string(cairn.ReplicaOutOfSync) {
			members++
		}
	}
	return fmt.Sprintf("%d of %d replicas in sync; %s need %s=%d", members, len(replicas), users, cairn.SpecMinCopies, minCopies)
}

// describeForcedLoss tells which writes a forced promotion has left behind.
func describeForcedLoss(resp *pb.PromoteShareResponse) string {
	switch {
	case resp.GetShare().GetMinCopies() == 0:
		return fmt.Sprintf("up to %s of writes will be missing", time.Duration(resp.GetLeftBehindMs())*time.Millisecond)
	case resp.GetWritesLost() && kindOfShare(resp.GetShare()) == fileShares:
		return "writes may be missing; check the files before you use the share again"
	case resp.GetWritesLost():
		return "writes may be missing; check the file systems before you use the volume again"
	}
	return "the new active replica has every flushed write"
}
