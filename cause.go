package cairn

import (
	"errors"
	"fmt"
	"strings"
)

// Cause is a stable code that identifies why a request failed, more precisely than a sentinel
// error. Each client chooses its own advice by the cause, so server messages never name a client's
// commands. docs/errors.md describes each cause.
type Cause string

// The cause codes. Programs match on the codes and on the names of their arguments, so neither may
// change.
const (
	CauseNoSuchObject      Cause = "NO_SUCH_OBJECT"
	CauseDeleted           Cause = "DELETED"
	CauseNotInBin          Cause = "NOT_IN_RECYCLE_BIN"
	CauseRestoreNameTaken  Cause = "RESTORE_NAME_TAKEN"
	CauseTransferNameTaken Cause = "TRANSFER_NAME_TAKEN"
	CauseTransferKey       Cause = "BAD_TRANSFER_KEY"
	CauseTypeDeleted       Cause = "TYPE_DELETED"
	CauseProtected         Cause = "PROTECTED"
	CauseDetachStuck       Cause = "DETACH_STUCK"
	CauseAttached          Cause = "ATTACHED"
	CauseReserved          Cause = "RESERVED"
	CauseReadOnly          Cause = "READ_ONLY"
	CauseIncomplete        Cause = "INCOMPLETE"
	CauseNoRule            Cause = "NO_ACCESS_RULE"
	CauseInGroup           Cause = "IN_GROUP"
	CauseGroupHasMembers   Cause = "GROUP_HAS_MEMBERS"
	CauseGroupHasSnapshots Cause = "GROUP_HAS_SNAPSHOTS"
	CauseInGroupSnapshot   Cause = "IN_GROUP_SNAPSHOT"
	CauseRevertDeletes     Cause = "REVERT_DELETES_SNAPSHOTS"
	CauseQuotaLimit        Cause = "QUOTA_LIMIT"
	CauseNoPoolFits        Cause = "NO_POOL_FITS"
	CauseNotServed         Cause = "PROTOCOL_NOT_SERVED"
	CauseRestoreTooSmall   Cause = "RESTORE_TOO_SMALL"
	CauseMoving            Cause = "MOVING"
	CauseSeveralReplicas   Cause = "SEVERAL_REPLICAS"
	CauseNeedsOutage       Cause = "NEEDS_OUTAGE"
	CauseNeedsConversion   Cause = "NEEDS_CONVERSION"
	CauseDiverged          Cause = "DIVERGED"
	CauseMayHaveDiverged   Cause = "MAY_HAVE_DIVERGED"
	CauseReplicaCorrupt    Cause = "REPLICA_CORRUPT"
	CauseNeedsForce        Cause = "PROMOTION_NEEDS_FORCE"
	CauseForcedDryRun      Cause = "FORCED_DRY_RUN"
	CauseNoOrphan          Cause = "NO_SUCH_ORPHAN"
	CauseOrphanKind        Cause = "ORPHAN_KIND"
	CauseNodeNotEmpty      Cause = "NODE_NOT_EMPTY"
	CauseNodeIsMember      Cause = "NODE_IS_MEMBER"
	CauseNoCurrentState    Cause = "NO_CURRENT_STATE"
	CauseRotationRunning   Cause = "CA_ROTATION_RUNNING"
	CauseNoRotation        Cause = "NO_CA_ROTATION"
	CauseUsersLockedOut    Cause = "USERS_LOCKED_OUT"
	CauseNodeJoining       Cause = "NODE_JOINING"
	CauseLeaderLacksKey    Cause = "LEADER_LACKS_CA_KEY"
	CauseNodeAbsent        Cause = "NODE_ABSENT"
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
		CauseReserved:          {"volume", "project"},
		CauseReadOnly:          {"volume", "project"},
		CauseIncomplete:        {"volume", "project"},
		CauseNoRule:            nil,
		CauseInGroup:           {"resource", "group", "project"},
		CauseGroupHasMembers:   {"group"},
		CauseGroupHasSnapshots: {"group"},
		CauseInGroupSnapshot:   {"group", "snapshot", "project"},
		CauseRevertDeletes:     {"ids", "names"},
		CauseQuotaLimit:        {"project", "limit", "needed"},
		CauseNoPoolFits:        {"size", "type", "protocol", "obstacle"},
		CauseNotServed:         {"protocol", "obstacle"},
		CauseRestoreTooSmall:   {"backup"},
		CauseMoving:            {"resource", "project"},
		CauseSeveralReplicas:   {"resource"},
		CauseNeedsOutage:       {"resource", "type", "project"},
		CauseNeedsConversion:   {"resource", "project"},
		CauseDiverged:          {"resource", "project"},
		CauseMayHaveDiverged:   {"node"},
		CauseReplicaCorrupt:    {"resource", "node", "project"},
		CauseNeedsForce:        {"resource"},
		CauseForcedDryRun:      nil,
		CauseNoOrphan:          {"pool"},
		CauseOrphanKind:        {"kind"},
		CauseNodeNotEmpty:      {"node"},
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
