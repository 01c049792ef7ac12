package cli

import (
	"cmp"
	"context"
	"errors"
	"regexp"
	"strings"
	"time"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// causeAdvice maps each error cause to the CLI command or flag that resolves it. A placeholder such
// as {name} stands for an argument of the cause. If members may not run the command, the advice
// starts with privilegedAdvice.
var causeAdvice = map[cairn.Cause]string{
	cairn.CauseDeleted:           "run: `cairn {kind} restore {name} --project {project}`",
	cairn.CauseNotInBin:          "see: `cairn {kind} list --deleted --project {project}`",
	cairn.CauseRestoreNameTaken:  "run: `cairn {kind} restore {id} --as NAME`",
	cairn.CauseTransferNameTaken: "add --as NAME",
	cairn.CauseTransferKey:       "`cairn share transfer` or `cairn volume transfer` printed it",
	cairn.CauseTypeDeleted:       "an administrator can run: `cairn type create {type}`",
	cairn.CauseProtected:         "run: `cairn {kind} set {name} --protected=false --project {project}`",
	cairn.CauseDetachStuck:       "--now deletes it permanently",
	cairn.CauseAttached:          "shut its guest down or unmount it, and if it is still attached, run: `cairn volume detach {volume} --host {host} --project {project}`",
	cairn.CauseSnapshotAttached:  "run: `cairn snapshot detach volume/{volume} {snapshot} --host {host} --project {project}`",
	cairn.CauseReserved:          "see: `cairn why volume/{volume} --project {project}`",
	cairn.CauseReadOnly:          "add --read-only, or run: `cairn volume set {volume} --read-only=false --project {project}`",
	cairn.CauseIncomplete:        "see: `cairn why volume/{volume} --project {project}`",
	cairn.CauseNoRule:            "`cairn access allow` adds one",
	cairn.CauseLeaverName:        "for the same person, an administrator can use: `cairn user add {user} --project {project} --same-person`",
	cairn.CauseLoginNotJoined:    "for the same person, an administrator can run: `cairn user password {user} --join {project}`",
	cairn.CauseInGroup:           "run: `cairn group remove {group} {resource} --project {project}`",
	cairn.CauseGroupHasMembers:   "use `cairn group remove`, or add --with-members",
	cairn.CauseGroupHasSnapshots: "add --snapshots",
	cairn.CauseInGroupSnapshot:   "run: `cairn group snapshot delete {group} {snapshot} --project {project}`",
	cairn.CauseRevertDeletes:     "add --snapshots",
	cairn.CauseQuotaLimit:        "an administrator can run: `cairn quota set {project} --{limit} {needed}`",
	cairn.CauseNoPoolFits:        "an operator can see: `cairn placement explain --size {size}B --type {type} --proto {protocol}`",
	cairn.CauseRestoreTooSmall:   "--size sets the size",
	cairn.CauseMoving:            "run: `cairn task cancel {resource} --project {project}`",
	cairn.CauseSeveralReplicas:   "use `cairn replica remove` and `cairn replica add`",
	cairn.CauseNeedsOutage:       "see: `cairn share set {resource} --type {type} --dry-run --project {project}`",
	cairn.CauseNeedsConversion:   "see: `cairn share set {resource} --type local-share --dry-run --project {project}`",
	cairn.CauseNeedsCopy:         "see: `cairn share extend {resource} {size}B --copy --dry-run --project {project}`",
	cairn.CauseNeedsNodeRoot:     "run the command as root on a node",
	cairn.CauseLockTooLong:       "see: `cairn snapshot max-lock --help`",
	cairn.CauseCopyDeletes:       "add --snapshots",
	cairn.CauseDropsEncryption:   "choose an encrypted type, or add --allow-unencrypted",
	cairn.CauseDiverged:          "see: `cairn replica list {resource} --diverged --project {project}`",
	cairn.CauseMayHaveDiverged:   "if node {node} is lost, `cairn replica remove --force` gives up those writes",
	cairn.CauseReplicaCorrupt:    "run: `cairn replica resync {resource} {node} --project {project}`",
	cairn.CauseNeedsForce:        "add --force to proceed anyway",
	cairn.CauseForcedDryRun:      "leave out --force or --dry-run, and check the replicas with `cairn replica list`",
	cairn.CauseNoOrphan:          "an operator can see: `cairn pool objects {pool}`",
	cairn.CauseOrphanKind:        "an operator can use `cairn {kind} manage`",
	cairn.CauseNodeNotEmpty:      "see: `cairn node retire --help`",
	cairn.CauseNodeIsActive:      "see: `cairn why {resource} --project {project}`",
	cairn.CauseNodeIsMember:      "add --rejoin",
	cairn.CauseNoCurrentState:    "add --stale",
	cairn.CauseRotationRunning:   "an administrator can run: `cairn cluster ca finish`",
	cairn.CauseNoRotation:        "an administrator can run: `cairn cluster ca replace`",
	cairn.CauseUsersLockedOut:    "each runs `cairn user refresh`, or add --force",
	cairn.CauseNodeJoining:       "an administrator can run: `cairn node token delete {token_id}`",
	cairn.CauseLeaderLacksKey:    "an operator can run: `cairn cluster leader transfer`",
	cairn.CauseNodeAbsent:        "see: `cairn node remove --help`",
}

// obstacleAdvice replaces causeAdvice if the cause has the argument "obstacle".
var obstacleAdvice = map[string]string{
	"disabled":          "an administrator can run: `cairn protocol enable {protocol}`",
	"size_not_enforced": "to accept that, an administrator can run: `cairn protocol enable {protocol} ignore_size=true`",
	"draining":          "unless {name} is being retired, an operator can run: `cairn node drain {name} --undo`",
	"frozen":            "unless {name} is being retired, an operator can run: `cairn pool thaw {name}`",
	"not_started":       "an administrator can see: `cairn protocol list`",
}

var placeholder = regexp.MustCompile(`\{[a-z_]+\}`)

// remedyForError returns the suggested remedy for err, usually a command, or "" if there is none.
// It also returns "" if err lacks a value that the command needs, because an incomplete command
// could act on the wrong object.
func remedyForError(err error) string {
	cause, args := cairn.CauseOf(err)
	isComplete := true
	advice := placeholder.ReplaceAllStringFunc(cmp.Or(obstacleAdvice[args["obstacle"]], causeAdvice[cause]), func(name string) string {
		value := sanitizeLine(args[strings.Trim(name, "{}")])
		isComplete = isComplete && value != ""
		return shellQuote(value)
	})
	if !isComplete {
		return ""
	}
	return advice
}

// privilegedAdvice introduces a command that needs a role in the whole cluster. The words are right
// for every user, and adaptAdviceToRole replaces them if the user's role is known.
var privilegedAdvice = regexp.MustCompile(`an (administrator|operator) can (run|see|use)\b`)

// roleLookupTimeout is short, because the user is waiting for the error.
const roleLookupTimeout = time.Second

// callerError is an error with the role that the user has in the whole cluster, which may be none.
type callerError struct {
	error
	role cairn.UserRole
}

func (e *callerError) Unwrap() error { return e.error }

// addCallerRole adds the user's role to an error whose advice depends on it, if a node reports it.
func (r *runner) addCallerRole(ctx context.Context, err error) error {
	if err == nil || !privilegedAdvice.MatchString(formatError(err)) {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, roleLookupTimeout)
	defer cancel()
	resp, lookupErr := r.ListRoles(ctx, &pb.ListRolesRequest{Read: &pb.Read{Stale: true}})
	if lookupErr != nil {
		return err
	}
	found := &callerError{error: err}
	for _, g := range resp.GetGrants() {
		if g.GetProject() == "" {
			found.role = cairn.UserRole(g.GetRole())
		}
	}
	return found
}

// adaptAdviceToRole tells users who may run a privileged command to run it, and the others to ask.
func adaptAdviceToRole(line string, err error) string {
	caller, ok := errors.AsType[*callerError](err)
	if !ok {
		return line
	}
	return privilegedAdvice.ReplaceAllStringFunc(line, func(phrase string) string {
		match := privilegedAdvice.FindStringSubmatch(phrase)
		who, verb := match[1], match[2]
		if caller.role == cairn.UserAdmin || who == "operator" && (caller.role == cairn.UserOperator || caller.role != "" && verb == "see") {
			return verb
		}
		return "ask an " + who + ", who can " + verb
	})
}
