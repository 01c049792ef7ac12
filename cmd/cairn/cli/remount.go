package cli

import (
	"context"
	"slices"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

const remountHelp = `The command warns if NFS or SMB clients must mount the share again, also with --dry-run. Mounts of a synchronous
share with a service address continue.`

// shareForPrompt returns the share if the command will prompt, and otherwise nil. It ignores
// errors, because the request that follows reports them, and its response repeats any warning.
func (r *runner) shareForPrompt(ctx context.Context, name string) *pb.Share {
	if !r.willPrompt() {
		return nil
	}
	resp, _ := r.GetShare(ctx, &pb.GetShareRequest{Share: name})
	return resp.GetShare()
}

// revertRemountClause returns what the confirmation of a revert adds about mounts.
func (r *runner) revertRemountClause(ctx context.Context, name string) string {
	if r.shareForPrompt(ctx, name).GetProtocol() != string(cairn.ProtocolNFS) {
		return ""
	}
	return ", and clients with stale file handles must mount it again"
}

// promotionRemountClause returns what the confirmation of a forced promotion, which has no dry run,
// adds about mounts.
func (r *runner) promotionRemountClause(ctx context.Context, name string) string {
	s := r.shareForPrompt(ctx, name)
	switch protocol := cairn.Protocol(s.GetProtocol()); {
	case protocol != cairn.ProtocolNFS && protocol != cairn.ProtocolSMB:
	case s.GetServiceAddress() == "" && s.GetNetwork() == "":
		return ", and its clients must mount it again"
	case s.GetServiceAddress() == "" || protocol == cairn.ProtocolNFS && s.GetMinCopies() == 0:
		return ", and its clients may have to mount it again"
	}
	return ""
}

// describeStaleHandles names the synchronous NFS shares that a recovery of the cluster affects. Such
// a share may continue with older data, so it gets new file handles.
func describeStaleHandles(view *fsm.View, isAffected func(*cairn.Replica) bool) []string {
	var names []string
	for s := range view.Shares("") {
		if s.IsOnVolume && s.Protocol == cairn.ProtocolNFS && !s.Deleted() && slices.ContainsFunc(slices.Collect(view.ReplicasOf(s.ID)), isAffected) {
			names = append(names, s.Name)
		}
	}
	if len(names) == 0 {
		return nil
	}
	return []string{"NFS clients must mount these again, because their file handles become stale: " + formatCountAndNames(names, "share", "shares")}
}
