package cli

import (
	"regexp"
	"strings"

	"github.com/cairn-storage/cairn"
)

// causeAdvice maps each error cause to the CLI command or flag that resolves it. A placeholder such
// as {name} stands for an argument of the cause.
var causeAdvice = map[cairn.Cause]string{
	cairn.CauseDeleted:           "run: `cairn {kind} restore {name} --project {project}`",
	cairn.CauseNotInBin:          "see: `cairn {kind} list --deleted --project {project}`",
	cairn.CauseRestoreNameTaken:  "run: `cairn {kind} restore {id} --as NAME`",
	cairn.CauseTransferNameTaken: "add --as NAME",
	cairn.CauseTransferKey:       "`cairn share transfer` printed it",
	cairn.CauseTypeDeleted:       "run: `cairn type create {type}`",
	cairn.CauseProtected:         "run: `cairn {kind} set {name} --protected=false --project {project}`",
	cairn.CauseDetachStuck:       "--now deletes it permanently",
	cairn.CauseAttached:          "run: `cairn volume detach {volume} --host {host} --project {project}`",
	cairn.CauseReserved:          "see: `cairn why volume/{volume} --project {project}`",
	cairn.CauseReadOnly:          "add --read-only, or run: `cairn volume set {volume} --read-only=false --project {project}`",
	cairn.CauseIncomplete:        "see: `cairn why volume/{volume} --project {project}`",
	cairn.CauseNoRule:            "`cairn access allow` adds one",
	cairn.CauseInGroup:           "run: `cairn group remove {group} {resource} --project {project}`",
	cairn.CauseGroupHasMembers:   "use `cairn group remove`, or add --with-members",
	cairn.CauseGroupHasSnapshots: "add --snapshots",
	cairn.CauseInGroupSnapshot:   "run: `cairn group snapshot delete {group} {snapshot} --project {project}`",
	cairn.CauseRevertDeletes:     "add --snapshots",
	cairn.CauseQuotaLimit:        "run: `cairn quota set {project} --{limit} {needed}`",
	cairn.CauseNoPoolFits:        "see: `cairn placement explain --size {size}B --type {type} --proto {protocol}`",
	cairn.CauseRestoreTooSmall:   "--size sets the size",
	cairn.CauseMoving:            "run: `cairn task cancel {resource} --project {project}`",
	cairn.CauseSeveralReplicas:   "use `cairn replica remove` and `cairn replica add`",
	cairn.CauseNeedsOutage:       "see: `cairn share set {resource} --type {type} --dry-run --project {project}`",
	cairn.CauseNeedsConversion:   "see: `cairn share set {resource} --type local-share --dry-run --project {project}`",
	cairn.CauseDiverged:          "see: `cairn replica list {resource} --diverged --project {project}`",
	cairn.CauseMayHaveDiverged:   "if node {node} is lost, `cairn replica remove --force` gives up those writes",
	cairn.CauseReplicaCorrupt:    "run: `cairn replica resync {resource} {node} --project {project}`",
	cairn.CauseNeedsForce:        "add --force to proceed anyway",
	cairn.CauseForcedDryRun:      "leave out --force or --dry-run, and see: `cairn replica list`",
	cairn.CauseNoOrphan:          "see: `cairn pool objects {pool}`",
	cairn.CauseOrphanKind:        "use `cairn {kind} manage`",
	cairn.CauseNodeNotEmpty:      "see: `cairn node leave --help`",
	cairn.CauseNodeIsMember:      "add --rejoin",
	cairn.CauseNoCurrentState:    "add --stale",
	cairn.CauseRotationRunning:   "run: `cairn cluster ca finish`",
	cairn.CauseNoRotation:        "run: `cairn cluster ca replace`",
	cairn.CauseUsersLockedOut:    "each runs `cairn user refresh`, or add --force",
	cairn.CauseNodeJoining:       "run: `cairn node token delete {token_id}`",
	cairn.CauseLeaderLacksKey:    "run: `cairn cluster leader transfer`",
	cairn.CauseNodeAbsent:        "see: `cairn node remove --help`",
}

var placeholder = regexp.MustCompile(`\{[a-z_]+\}`)

// remedyForError returns the suggested remedy for err, usually a command, or "" if there is none.
// It also returns "" if err lacks a value that the command needs, because an incomplete command
// could act on the wrong object.
func remedyForError(err error) string {
	cause, args := cairn.CauseOf(err)
	isComplete := true
	advice := placeholder.ReplaceAllStringFunc(causeAdvice[cause], func(name string) string {
		value := sanitizeLine(args[strings.Trim(name, "{}")])
		isComplete = isComplete && value != ""
		return shellQuote(value)
	})
	if !isComplete {
		return ""
	}
	return advice
}
