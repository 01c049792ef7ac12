package cairn

import (
	"errors"
	"fmt"
	"strings"
)

// Cause is a stable code that identifies why a request failed, more precisely than a sentinel
// error. Each client chooses its own advice by the cause, so server messages never name a client's
// commands. The table in docs/errors.md is generated from the comments of the codes.
type Cause string

// The cause codes. Programs match on the codes and on the names of their arguments, so neither may
// change.
const (
	// No object has this name or ID. Reason: NOT_FOUND.
	CauseNoSuchObject Cause = "NO_SUCH_OBJECT"
	// The share or volume is in the recycle bin. Reason: NOT_FOUND, PRECONDITION.
	CauseDeleted Cause = "DELETED"
	// The recycle bin has nothing with this name. Reason: NOT_FOUND.
	CauseNotInBin Cause = "NOT_IN_RECYCLE_BIN"
	// Another share or volume has the name of the deleted one. Reason: EXISTS.
	CauseRestoreNameTaken Cause = "RESTORE_NAME_TAKEN"
	// The accepting project already uses the name. Reason: EXISTS.
	CauseTransferNameTaken Cause = "TRANSFER_NAME_TAKEN"
	// The key of a transfer is malformed. Reason: INVALID.
	CauseTransferKey Cause = "BAD_TRANSFER_KEY"
	// The type of the deleted share or volume no longer exists. Reason: PRECONDITION.
	CauseTypeDeleted Cause = "TYPE_DELETED"
	// The share or volume is protected from deletion. Reason: PRECONDITION.
	CauseProtected Cause = "PROTECTED"
	// A fault keeps the volume from detaching. Reason: IN_USE.
	CauseDetachStuck Cause = "DETACH_STUCK"
	// A host uses the volume. Reason: IN_USE.
	CauseAttached Cause = "ATTACHED"
	// A host uses a snapshot of the volume. Reason: IN_USE.
	CauseSnapshotAttached Cause = "SNAPSHOT_ATTACHED"
	// The volume is [reserved](volumes.md#restrictions) for a machine. Reason: IN_USE.
	CauseReserved Cause = "RESERVED"
	// The volume can be attached only for reading. Reason: PRECONDITION.
	CauseReadOnly Cause = "READ_ONLY"
	// A restore or import into the volume did not finish. Reason: PRECONDITION.
	CauseIncomplete Cause = "INCOMPLETE"
	// The user has no access rule on the share. Reason: NOT_FOUND.
	CauseNoRule Cause = "NO_ACCESS_RULE"
	// An earlier user had an SMB login with that name, and may have left files. Reason: EXISTS.
	CauseLeaverName Cause = "LEAVER_NAME"
	// The SMB login with the user's name is not that user's. Reason: PRECONDITION or EXISTS.
	CauseLoginNotJoined Cause = "LOGIN_NOT_JOINED"
	// The share or volume is a member of a group. Reason: IN_USE.
	CauseInGroup Cause = "IN_GROUP"
	// The group still has members. Reason: IN_USE.
	CauseGroupHasMembers Cause = "GROUP_HAS_MEMBERS"
	// The group still has snapshots. Reason: IN_USE.
	CauseGroupHasSnapshots Cause = "GROUP_HAS_SNAPSHOTS"
	// The snapshot is part of a group snapshot. Reason: IN_USE.
	CauseInGroupSnapshot Cause = "IN_GROUP_SNAPSHOT"
	// The revert would delete these snapshots, and `delete_snapshots` does not list them all. Both
	// lists are separated by spaces. Reason: PRECONDITION.
	CauseRevertDeletes Cause = "REVERT_DELETES_SNAPSHOTS"
	// A limit of the project is too low. `needed` is a value of it that admits the request. Reason:
	// QUOTA.
	CauseQuotaLimit Cause = "QUOTA_LIMIT"
	// Placement rejected every pool. `size` is in bytes. `type` and `protocol` are empty if the
	// failure also depends on other constraints. `name` is a draining node or a frozen pool. Reason:
	// CAPACITY, NOT_SUPPORTED.
	CauseNoPoolFits Cause = "NO_POOL_FITS"
	// No pool serves the protocol in the way that the request needs. Reason: NOT_SUPPORTED,
	// PRECONDITION, INVALID.
	CauseNotServed Cause = "PROTOCOL_NOT_SERVED"
	// The backup does not fit into the new share or its pool. Reason: NO_SPACE.
	CauseRestoreTooSmall Cause = "RESTORE_TOO_SMALL"
	// The share or volume is moving to another pool. Reason: BUSY.
	CauseMoving Cause = "MOVING"
	// A move to another driver needs a single replica. Reason: PRECONDITION.
	CauseSeveralReplicas Cause = "SEVERAL_REPLICAS"
	// The retype is a [conversion](operations/moving.md#converting-an-nfs-or-smb-share), and the
	// request lacks `allow_offline`. Reason: PRECONDITION.
	CauseNeedsOutage Cause = "NEEDS_OUTAGE"
	// The share's pool cannot take snapshots while NFS or SMB clients write. A synchronous type
	// can. Reason: NOT_SUPPORTED.
	CauseNeedsConversion Cause = "NEEDS_CONVERSION"
	// The share reaches the size only by a [copy](mirrored-shares.md#growing-beyond-the-limit), and
	// the request lacks `allow_copy`. `size` is in bytes. Reason: INVALID.
	CauseNeedsCopy Cause = "NEEDS_COPY"
	// That copy would delete snapshots, and the request lacks `delete_snapshots`. Reason: PRECONDITION.
	CauseCopyDeletes Cause = "COPY_DELETES_SNAPSHOTS"
	// The backup is of encrypted data, the target is not encrypted, and the request lacks
	// `allow_unencrypted`. Reason: PRECONDITION.
	CauseDropsEncryption Cause = "DROPS_ENCRYPTION"
	// The request would delete a [locked](operations/locks.md) snapshot. Reason: PRECONDITION.
	CauseLocked Cause = "SNAPSHOT_LOCKED"
	// The request would give up the last working copy of a locked snapshot. Reason: PRECONDITION.
	CauseLastLockedCopy Cause = "LAST_LOCKED_COPY"
	// A snapshot is locked, so only [root on a node](operations/locks.md#what-needs-root) may call
	// the method. Reason: PRECONDITION.
	CauseNeedsNodeRoot Cause = "NEEDS_NODE_ROOT"
	// The locks of a snapshot would exceed the cluster's maximum. Reason: PRECONDITION.
	CauseLockTooLong Cause = "LOCK_TOO_LONG"
	// The replica has data that no other replica has. Reason: IN_USE.
	CauseDiverged Cause = "DIVERGED"
	// The replica was active before a failover, and its node has not reported whether it has
	// unreplicated writes. Reason: IN_USE.
	CauseMayHaveDiverged Cause = "MAY_HAVE_DIVERGED"
	// A drill found the standby on this node corrupt. Reason: PRECONDITION.
	CauseReplicaCorrupt Cause = "REPLICA_CORRUPT"
	// The active replica cannot hand over its last writes. Reason: PRECONDITION.
	CauseNeedsForce Cause = "PROMOTION_NEEDS_FORCE"
	// A forced promotion has no dry run. Reason: NOT_SUPPORTED.
	CauseForcedDryRun Cause = "FORCED_DRY_RUN"
	// The pool has no such orphan. Reason: NOT_FOUND.
	CauseNoOrphan Cause = "NO_SUCH_ORPHAN"
	// The orphan is of the other kind. Reason: INVALID.
	CauseOrphanKind Cause = "ORPHAN_KIND"
	// The node still has replicas. Reason: IN_USE.
	CauseNodeNotEmpty Cause = "NODE_NOT_EMPTY"
	// The node has the active replica of a share or volume that has another replica. Reason:
	// PRECONDITION.
	CauseNodeIsActive Cause = "NODE_HAS_ACTIVE_REPLICA"
	// A member has the name in the join token. Reason: EXISTS.
	CauseNodeIsMember Cause = "NODE_IS_MEMBER"
	// The node cannot confirm that its state is current. Reason: UNAVAILABLE, TIMEOUT.
	CauseNoCurrentState Cause = "NO_CURRENT_STATE"
	// A CA rotation is in progress. Reason: EXISTS.
	CauseRotationRunning Cause = "CA_ROTATION_RUNNING"
	// No CA rotation is in progress. Reason: PRECONDITION.
	CauseNoRotation Cause = "NO_CA_ROTATION"
	// Some users have only a certificate of the old CA. Reason: PRECONDITION.
	CauseUsersLockedOut Cause = "USERS_LOCKED_OUT"
	// A node is joining with a certificate of the old CA. Reason: PRECONDITION.
	CauseNodeJoining Cause = "NODE_JOINING"
	// The leader does not have the key of the new CA. Reason: PRECONDITION.
	CauseLeaderLacksKey Cause = "LEADER_LACKS_CA_KEY"
	// A node does not take part in a CA rotation. Reason: that of the failure.
	CauseNodeAbsent Cause = "NODE_ABSENT"
)

// Causes returns every cause with the names of its arguments.
func Causes() map[Cause][]string {
	return map[Cause][]string{
		CauseNoSuchObject:      {"kind", "name"},
		CauseDeleted:           {"kind", "name", "project"},
		CauseNotInBin:          {"kind", "project"},
		CauseRestoreNameTaken:  {"kind", "id"},
		CauseTransferNameTaken: nil,
		CauseTransferKey:       nil,
		CauseTypeDeleted:       {"type"},
		CauseProtected:         {"kind", "name", "project"},
		CauseDetachStuck:       nil,
		CauseAttached:          {"volume", "host", "project"},
		CauseSnapshotAttached:  {"volume", "snapshot", "host", "project"},
		CauseReserved:          {"volume", "project"},
		CauseReadOnly:          {"volume", "project"},
		CauseIncomplete:        {"volume", "project"},
		CauseNoRule:            nil,
		CauseLeaverName:        {"user", "project"},
		CauseLoginNotJoined:    {"user", "project"},
		CauseInGroup:           {"resource", "group", "project"},
		CauseGroupHasMembers:   {"group"},
		CauseGroupHasSnapshots: {"group"},
		CauseInGroupSnapshot:   {"group", "snapshot", "project"},
		CauseRevertDeletes:     {"ids", "names"},
		CauseQuotaLimit:        {"project", "limit", "needed"},
		CauseNoPoolFits:        {"size", "type", "protocol", "obstacle", "name"},
		CauseNotServed:         {"protocol", "obstacle"},
		CauseRestoreTooSmall:   {"backup"},
		CauseMoving:            {"resource", "project"},
		CauseSeveralReplicas:   {"resource"},
		CauseNeedsOutage:       {"resource", "type", "project"},
		CauseNeedsConversion:   {"resource", "project"},
		CauseNeedsCopy:         {"resource", "size", "project"},
		CauseCopyDeletes:       nil,
		CauseDropsEncryption:   nil,
		CauseLocked:            {"until"},
		CauseLastLockedCopy:    {"until"},
		CauseNeedsNodeRoot:     nil,
		CauseLockTooLong:       nil,
		CauseDiverged:          {"resource", "project"},
		CauseMayHaveDiverged:   {"node"},
		CauseReplicaCorrupt:    {"resource", "node", "project"},
		CauseNeedsForce:        {"resource"},
		CauseForcedDryRun:      nil,
		CauseNoOrphan:          {"pool"},
		CauseOrphanKind:        {"kind"},
		CauseNodeNotEmpty:      {"node"},
		CauseNodeIsActive:      {"resource", "project"},
		CauseNodeIsMember:      {"node"},
		CauseNoCurrentState:    nil,
		CauseRotationRunning:   nil,
		CauseNoRotation:        nil,
		CauseUsersLockedOut:    nil,
		CauseNodeJoining:       {"node", "token_id"},
		CauseLeaderLacksKey:    {"node"},
		CauseNodeAbsent:        {"node"},
	}
}

// Wrap attaches the cause to err without changing the error's text or sentinel. The values are the
// cause's arguments, in the order that Causes lists them.
func (c Cause) Wrap(err error, values ...any) error {
	names, args := Causes()[c], map[string]string{}
	for i := range min(len(names), len(values)) {
		// Replace invalid UTF-8, which protobuf would reject.
		args[names[i]] = strings.ToValidUTF8(fmt.Sprint(values[i]), "?")
	}
	return &CauseError{Cause: c, Args: args, Err: err}
}

// CauseError wraps an error with a Cause and the cause's arguments.
type CauseError struct {
	Cause Cause
	Args  map[string]string
	Err   error
}

// Error returns the text of Err.
func (e *CauseError) Error() string { return e.Err.Error() }

// Unwrap returns Err.
func (e *CauseError) Unwrap() error { return e.Err }

// CauseOf returns the outermost cause in err with its arguments, or "" if there is none.
func CauseOf(err error) (Cause, map[string]string) {
	var found *CauseError
	if !errors.As(err, &found) {
		return "", nil
	}
	return found.Cause, found.Args
}
