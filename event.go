package cairn

import (
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"
	"time"
)

// Event is an entry in the cluster's event log. Seq starts at 1 and has no gaps, so a reader can
// detect missed events.
type Event struct {
	Seq     uint64
	Index   uint64 // Index of the Raft log entry that caused the event.
	At      int64
	Kind    string // Type of the event, such as "share.created". Clients filter by kind, so kinds never change.
	Project ProjectID
	Ref     Ref
	Text    string // Rendered message, stored only before command version 3. Later events store Args.
	// Args are the arguments of the template in eventTexts. Sizes are in bytes, and durations in
	// nanoseconds.
	Args []string `since:"3"`
	// Variant selects the template if the kind has several.
	Variant string `since:"3"`

	// Share is the ID of the owning share if Ref is a snapshot or a replica.
	Share ShareID `since:"3"`
	// User is the user who requested the change, or "" if the cluster initiated it. Address is the
	// client's network address, and Via is the front end that received the request.
	User    string `since:"3"`
	Address string `since:"3"`
	Via     string `since:"3"`
}

// Values of Event.Via: the front ends through which a request can reach the cluster.
const (
	ViaGRPC      = "grpc"
	ViaWebDAV    = "webdav"
	ViaConsole   = "console"
	ViaJSON      = "json"
	ViaOpenStack = "openstack"
)

// eventTexts maps each event kind, or "kind/variant", to its message template. %s prints an
// argument verbatim, %q quoted, %d as a quota limit, %b as a size and %t as a duration.
//
// Before rewording a template, read "Events are data" in fsm/DESIGN.md: command versions before 3
// store the rendered text, so replaying an old log needs the original wording. Changing the
// arguments requires a new variant, because stored events keep their arguments.
var eventTexts = map[string]string{
	"access.allowed":    "%s %s gets %s on %s",
	"access.applied":    "%s %s has %s on %s",
	"access.changed":    "%s %s now gets %s on %s",
	"access.denied":     "%s %s loses access to %s",
	"access.taken_over": "host %s has taken %s over from host %s",
	"access.ended":      "host %s lost %s because node %s took over, perhaps without the last writes; attach it again",
	"access.error":      "%s %s on %s: %s",
	"access.removed":    "%s %s has no access to %s any more",

	"access.login":    "user %s logs in to %s as %s: its login collided with that of another user",
	"access.password": "user %s gets a new password for %s",

	"access.joined":             "user %s logs in to %s with the password of user/%s",
	"access.suspended":          "user %s cannot log in to %s while user/%s is disabled, or lacks a password or a role in the project",
	"access.suspended/separate": "user %s cannot log in to %s while user/%s is disabled",
	"access.resumed/separate":   "user %s can log in to %s again, because user/%s is enabled",
	"access.resumed":            "user %s can log in to %s again, with the password of user/%s",

	"backup.created":          "%s was backed up to %s as %s",
	"backup.failed":           "the backup of %s failed: %s",
	"backup.restoring":        "%s is being restored from backup %s in %s",
	"repository.damaged":      "%s is damaged: %s",
	"backup.overwrite_failed": "%s could not be restored, and may have partial data: %s",
	"backup.restore_failed":   "%s could not be restored, and is being deleted: %s",
	"backup.planned":          "%s is backed up to %s on schedule %q, keeping %s",
	"backup.unplanned":        "%s is no longer backed up by a schedule",

	"backup.restore_failed/waiting": "%s could not be restored, and waits for an operator: %s",

	"cluster.ca":              "cluster %s has a new CA beside the old one",
	"cluster.key":             "cluster %s has a new wrapping key",
	"cluster.ca/finished":     "cluster %s has replaced its CA; the old one is no longer valid",
	"cluster.clock/ahead":     "the cluster was off for %t, or its clock has jumped ahead; locks and the recycle bin do not count that time",
	"cluster.clock/back":      "the cluster's clock has gone back by %t",
	"cluster.lock":            "the nodes of cluster %s are encrypting their keys",
	"cluster.lock/completed":  "all nodes of cluster %s are locked",
	"cluster.lock/passphrase": "cluster %s has a new recovery passphrase",
	"cluster.confirmed":       "the restored cluster %s owns its repositories, and continues its backups",
	"cluster.created":         "cluster %s created",
	"cluster.max_lock":        "a snapshot can be locked for at most %s",
	"cluster.network":         "the second network is %s",
	"cluster.network/removed": "the second network %s is removed",
	"cluster.passphrase":      "the saved states of cluster %s have a new passphrase",
	"cluster.restored":        "node %s begins with a backup of the state that was %t old; the other nodes have to join again",

	"cluster.rebalancing": "the cluster rebalances the roles of volumes after an outage (planned promotions: %s, task %s)",

	"group.added":   "%s is in group %s",
	"group.created": "group %s created",
	"group.deleted": "group %s deleted",
	"group.removed": "%s is no longer in group %s",
	"group.renamed": "group %s is now %s",

	"grouptype.created": "group type %s created",
	"grouptype.deleted": "group type %s deleted",
	"grouptype.updated": "group type %s changed",

	"groupsnapshot.created":  "snapshot %s of group %s is available; clients waited for %t",
	"groupsnapshot.creating": "snapshot %s of group %s is being created",
	"groupsnapshot.deleted":  "snapshot %s of group %s is being deleted, on all members",
	"groupsnapshot.failed":   "snapshot %s of group %s failed and was not kept: %s",

	"loop.failing":   "%s: %s fails on node %s: %s",
	"loop.recovered": "%s: %s no longer fails on node %s",

	"node.down":              "node %s is down",
	"node.maintenance":       "node %s is in maintenance for %s, so its replicas are not rebuilt",
	"node.maintenance_ended": "node %s is no longer in maintenance",

	"node.draining":  "node %s takes no new replicas",
	"node.duplicate": "a second machine, at %s, claimed to be node %s and was rejected; the node is registered at %s",
	"node.joined":    "node %s joined at %s",
	"node.removed":   "node %s removed",
	"node.lost":      "node %s is lost: the cluster continued without it",
	"node.moved":     "node %s has moved from %s to %s",
	"node.rewound":   "node %s came back with an older data directory, which lacked %s log entries; was its machine restored from an image?",
	"node.stopping":  "node %s is stopping",
	"node.undrained": "node %s takes new replicas again",
	"node.up":        "node %s is up",

	"node.draining/retiring": "node %s is being retired, so its replicas move to other nodes",
	"pool.frozen/retiring":   "pool %s is being retired, so its replicas move to other pools",

	"node.link_broken":       "the network fails between node %s and %s",
	"node.link_broken/path":  "the %s network fails between node %s and %s",
	"node.unreachable/first": "node %s has lost the first network, and is connected only by the second",
	"node.reachable":         "the network fault of node %s is no longer observed",
	"node.unreachable":       "node %s has lost its connections to nodes that still reach each other (%s)",

	"pool.full":           "pool %s/%s is %s%% full",
	"pool.full/ended":     "pool %s/%s has room again",
	"pool.faulty":         "pool %s/%s: %s",
	"pool.frozen":         "pool %s takes no new replicas",
	"pool.healthy":        "pool %s/%s is healthy again",
	"pool.registered":     "pool %s/%s registered with %b",
	"pool.removed":        "pool %s/%s removed",
	"pool.slow":           "pool %s/%s has a slow disk",
	"pool.slow/recovered": "pool %s/%s is no longer slow",
	"pool.thawed":         "pool %s takes new replicas again",

	"quota.set":         "quota of project %s set to %d shares, %b, %d snapshots, %b of snapshots",
	"quota.set/count":   "%s: %s limited to %d",
	"quota.set/default": "%s: limit on %s removed",
	"quota.set/size":    "%s: %s limited to %b",
	"quota.set/records": "quota of project %s set to %d records and %b of metadata",
	"quota.set/volumes": "quota of project %s set to %d shares, %b, %d snapshots, %b of snapshots; for volumes alone %d, %b, %d snapshots, %b of snapshots",

	"share.few_replicas": "shares and volumes with fewer replicas than their type's default: %s, such as %s of project %s; the cluster maintains only the replicas that they have, so add the others",

	"replica.adding":      "share %s gets a replica in pool %s",
	"replica.corrupt":     "replica of share %s in pool %s: %s",
	"replica.differs":     "share %s: %s",
	"replica.discarding":  "replica of share %s in pool %s is corrupt, so it is deleted and copied again",
	"replica.in_sync":     "replica of share %s in pool %s is in_sync",
	"replica.lost":        "replica of share %s lost with node %s",
	"replica.out_of_sync": "replica of share %s in pool %s is out_of_sync",

	"replica.out_of_sync/ejected": "mirror of volume %s in pool %s is out_of_sync: %s",
	"share.failover/sync":         "volume %s: node %s takes over from node %s, with a complete replica",
	"share.failover/handover":     "volume %s: node %s takes over from node %s: %s",
	"share.failover/pool":         "share %s: node %s takes over from node %s; up to %t of writes stay behind in a failed pool, and are lost if that is replaced",
	"share.failover/behind_pool":  "volume %s: node %s takes over from node %s without the last writes; those that only its failed pool has are lost if that is replaced",
	"share.failover/behind":       "volume %s: node %s takes over from node %s without the last writes, which the other replicas preserve as snapshots",
	"volume.writes_intact":        "volume %s: no replica kept its cache, but all writes were flushed, so hosts stay attached; node %s continues",
	"volume.writes_lost":          "volume %s: no replica kept its cache, so writes that were not flushed may be lost; node %s continues",
	"replica.removed":             "share %s has no replica in pool %s any more",
	"replica.removed/undeleted":   "share %s has no replica in pool %s any more, but its data could not be deleted there; erase the disk before you dispose of it",
	"replica.removing":            "share %s loses its replica in pool %s",

	"replica.repaired":       "replica of volume %s in pool %s had damaged data, which a scrub has repaired; check the pool's disks",
	"replica.repaired/read":  "replica of volume %s in pool %s had damaged data, and reads have repaired %s; check the pool's disks",
	"replica.damaged":        "replica of volume %s in pool %s has damaged data that could not be repaired, so other copies are used; check the pool's disks",
	"volume.data_lost":       "volume %s: no reachable replica has a good copy of %s",
	"volume.unverified":      "volume %s: neither a checksum nor another replica confirms %s; check the data from a host",
	"volume.replicas_differ": "volume %s: the replicas differ or are unreadable, and a scrub cannot repair %s",
	"volume.scrubbed":        "volume %s: a scrub has ended: %s",

	"schedule.deleted":    "%s no longer has its own snapshot schedule",
	"schedule.set":        "%s gets snapshots on schedule %q, keeping %s",
	"schedule.set/locked": "%s gets snapshots on schedule %q, keeping %s, and locks each for %s",
	"schedule.stopped":    "%s gets no scheduled snapshots",

	"share.address":          "share %s has service address %s",
	"share.address/missing":  "clients of share %s cannot follow a failover: %s",
	"share.address/removed":  "share %s has no service address any more; it was %s",
	"share.copy_failed":      "share %s cannot be created: %s left node %s before its data was copied",
	"share.created":          "share %s is available",
	"share.converting":       "share %s gets type %s when its files are copied into a volume in pool %s, and is not served during the last pass",
	"share.creating":         "share %s (%b) is being created in pool %s",
	"share.cut_over":         "share %s will be served from pool %s as soon as its replica there is in sync",
	"share.deleted":          "share %s is gone",
	"share.deleting":         "share %s is being deleted",
	"share.deleting/orphan":  "%s (%b) in pool %s belonged to no share, and is being deleted",
	"share.back":             "share %s is being reverted to snapshot %s after a failover, as its group requires; newer data is kept as another snapshot",
	"share.diverged":         "share %s: node %s holds writes that no other replica has; they are kept as snapshot %s",
	"share.downtime":         "share %s could not be written for %t before its failover, so the new active replica lacks at most %t of writes",
	"share.elsewhere":        "share %s cannot be created in pool %s, so it is created in pool %s: %s",
	"share.extend_failed":    "share %s keeps %b: %s",
	"share.extended":         "share %s has %b",
	"share.extended/copy":    "share %s has %b in a new volume, which is its only copy until any mirrors are in sync",
	"share.extending/copy":   "share %s goes from %b to %b when its files are copied into a volume in pool %s, and is not served during the last pass",
	"share.extending":        "share %s goes from %b to %b",
	"share.failover":         "share %s: node %s takes over from node %s; up to %t of writes stay behind and are kept there",
	"share.faulty":           "share %s: %s",
	"share.healthy":          "share %s is healthy again",
	"share.lost":             "share %s (%b) lost: its only replica was on node %s",
	"share.managed":          "share %s is available with the data of %q",
	"share.managing":         "share %s (%b) takes over %q in pool %s",
	"share.move_failed":      "move of share %s ended: %s",
	"share.moved":            "share %s has moved from pool %s to pool %s",
	"share.moving":           "share %s moves from pool %s to pool %s",
	"share.offered":          "share %s is offered to other projects: whoever has the key can accept it",
	"share.offered/ended":    "share %s is no longer offered to other projects",
	"share.promoted":         "share %s is served by node %s",
	"share.promoting":        "share %s moves from node %s to node %s",
	"share.promotion_failed": "promotion of share %s ended: %s",
	"share.evicted/lost":     "share %s was erased from the recycle bin early, because its pool or node was removed",
	"share.evicted/source":   "share %s was erased from the recycle bin early, because its source snapshot was deleted",
	"share.evicted/space":    "share %s was erased from the recycle bin early, because its pool is short of space",
	"share.purging":          "share %s leaves the recycle bin, and its data is deleted",
	"share.promotion_undone": "share %s returns to node %s: %s",
	"share.reimaged":         "share %s was overwritten with an image",
	"share.durability":       "share %s has the durability %s",
	"share.data_accepted":    "share %s may have incomplete data, which a user has accepted",
	"share.renamed":          "share %s is now %s",
	"share.restored":         "share %s: node %s went back to older data, as after a restore from a backup; node %s has newer data and takes over",
	"share.restored/forced":  "share %s: continues with the data of node %s at an operator's request; other replicas preserve theirs as snapshots",
	"share.restored/found":   "share %s: pool %s has a replica that the recovered state lacked; it is compared with the others",
	"share.restored/unsure":  "share %s: continues on node %s, which may not have been active last; look for later writes in its diverged snapshots and in orphans",
	"share.restored/kept":    "share %s: node %s lacks data that node %s has, as after a restore from a backup; node %[3]s keeps it as a snapshot",
	"share.restored/standby": "share %s: the disk of node %s may be from when that node had a standby, as after a restore from a backup; it continues from the newest sync point there",
	"share.revert_rejected":  "share %s was not reverted: %s",
	"share.revert_failed":    "share %s does not go back: the replica that took over does not have the snapshot",
	"share.revert_aborted":   "share %s is not reverted: %s",
	"share.encrypted":        "share %s is encrypted",
	"share.encrypted/kept":   "share %s is encrypted, but its snapshot %s is not, and stays because it is locked or in use",
	"share.retype_failed":    "share %s keeps type %s: %s",
	"share.retyped":          "share %s has type %s; it was %s",
	"share.reverted":         "share %s is back at snapshot %s",
	"share.reverting":        "share %s goes back to snapshot %s",
	"share.shrink_refused":   "share %s keeps %b: %s",
	"share.shrinking":        "share %s goes from %b to %b",
	"share.shrunk":           "share %s has %b",
	"share.taken_over":       "share %s goes on at node %s",
	"share.transferred":      "share %s moved from project %s to project %s",
	"share.undeleted":        "share %s is back from the recycle bin",
	"share.unmanaged":        "share %s is not managed any more; its data stays as %q",
	"share.unmanaged/kept":   "share %s was being created, or was in the recycle bin, when the backup was made; what its pool has of it is not managed any more",
	"share.unmanaging":       "share %s is let go of; its data stays as %q",

	"snapshot.created":           "snapshot %s of share %s is available",
	"snapshot.creating":          "snapshot %s of share %s is being cut",
	"snapshot.deleted":           "snapshot %s of share %s is gone",
	"snapshot.deleting":          "snapshot %s is being deleted",
	"snapshot.deleting/last":     "snapshot %s is being deleted: no other replica has it",
	"snapshot.diverged":          "snapshot %s of share %s is not on node %s, which takes over; it stays where it is",
	"snapshot.diverged/found":    "snapshot %s of share %s was found on node %s after the recovery of the cluster; it stays where it is",
	"snapshot.diverged/restored": "snapshot %s of share %s is no longer on node %s; it stays on node %s",
	"snapshot.failed":            "snapshot %s of share %s was not finished before node %s took over; it is deleted",
	"snapshot.failed/rejected":   "snapshot %s of share %s cannot be created: %s",
	"snapshot.faulty":            "snapshot %s of share %s: %s",
	"snapshot.healthy":           "snapshot %s of share %s is healthy again",
	"snapshot.lock_ended":        "snapshot %s of share %s is no longer locked",
	"snapshot.locked":            "snapshot %s of share %s is locked until %s",
	"snapshot.lost":              "snapshot %s of share %s is lost: no replica is left that has it",
	"snapshot.managing":          "snapshot %s of share %s takes over %q",
	"snapshot.unmanaged":         "snapshot %s of share %s is not managed any more; its data stays as %q",
	"snapshot.unmanaging":        "snapshot %s of share %s is let go of and stays on the pool as %q",

	"segmentrange.created": "segment range %s created",
	"segmentrange.deleted": "segment range %s deleted",
	"addressrange.added":   "address range %s added: %s-%s",
	"addressrange.removed": "address range %s removed",

	"setting.set":     "%s set for all nodes",
	"setting.removed": "%s removed from all nodes",

	"securityservice.created": "security service %s created",
	"securityservice.deleted": "security service %s deleted",
	"securityservice.updated": "security service %s updated",

	"sharenetwork.created": "share network %s created",
	"sharenetwork.deleted": "share network %s deleted",
	"sharenetwork.updated": "share network %s updated",

	"shareserver.active":      "share server %s is active on node %s",
	"shareserver.assigned":    "share %s is now served by share server %s, at other addresses",
	"shareserver.creating":    "share server %s is being created on node %s, in share network %s",
	"shareserver.deleted":     "share server %s deleted",
	"shareserver.deleting":    "share server %s is being deleted",
	"shareserver.fault":       "share server %s: %s",
	"shareserver.move_failed": "share server %s was not moved to node %s: %s",
	"shareserver.moved":       "share server %s follows its shares to node %s",
	"shareserver.moving":      "share server %s is moving to node %s",

	"task.cancelled": "task %s of share %s cancelled",
	"task.failed":    "task %s of share %s failed: %s",

	"task.unreplicated": "a failover would undo the %s of share %s: %s",

	"token.created": "join token for node %s created",
	"token.deleted": "join token for node %s deleted",
	"token.used":    "join token for node %s used",

	"type.created": "type %s created",
	"type.deleted": "type %s deleted",
	"type.renamed": "type %s renamed to %s",
	"type.updated": "type %s updated",

	"user.created": "user %s created with role %s",
	"user.deleted": "user %s deleted",
	"user.granted": "user %s was granted role %s in project %s",
	"user.renewed": "certificate of user %s renewed",
	"user.revoked": "role of user %s in project %s revoked",

	"user.created/account":    "user %s created without a certificate",
	"user.granted/assignment": "user %s was assigned role %s in project %s",
	"user.granted/cluster":    "user %s was assigned role %s in the cluster",

	"user.grouped":            "user %s was added to group %s of project %s",
	"user.left":               "user %s was removed from group %s of project %s",
	"access.skipped":          "a group rule of %s does not admit one of its users: %s",
	"user.revoked/assignment": "user %s lost role %s in project %s",
	"user.revoked/cluster":    "user %s lost role %s in the cluster",
	"user.updated":            "user %s updated",
	"user.updated/disabled":   "user %s disabled",
	"user.updated/password":   "password of user %s changed",

	"project.created": "project %s created",
	"project.deleted": "project %s deleted",
	"project.updated": "project %s updated",

	"apitoken.created": "API token %s of user %s created",
	"apitoken.deleted": "API token %s of user %s deleted",
}

// EventKinds returns the sorted list of all event kinds, such as "share.created".
func EventKinds() []string {
	var kinds []string
	for name := range eventTexts {
		kind, _, _ := strings.Cut(name, "/")
		kinds = append(kinds, kind)
	}
	slices.Sort(kinds)
	return slices.Compact(kinds)
}

// Message returns a one-line, human-readable description of the event.
func (e *Event) Message() string {
	if len(e.Args) == 0 {
		return e.Text
	}
	name := e.Kind
	if e.Variant != "" {
		name += "/" + e.Variant
	}
	args := make([]any, len(e.Args))
	for i, arg := range e.Args {
		args[i] = eventArg(arg)
	}
	text := eventTexts[name]
	switch {
	case e.Ref.Kind == KindVolume:
		text = strings.Replace(text, "share %s", "volume %s", 1)
	case e.Ref.Kind == KindShare && !strings.Contains(text, "share %s"): // A share on a volume has the events of mirrors.
		text = strings.Replace(strings.Replace(text, "volume %s", "share %s", 1), "from a host", "from a client", 1)
	}
	return fmt.Sprintf(text, args...)
}

type eventArg string

// Format implements fmt.Formatter with the verbs of eventTexts.
func (a eventArg) Format(out fmt.State, verb rune) {
	text := string(a)
	n, _ := strconv.ParseInt(text, 10, 64) // Ignore the parse error, because only the numeric verbs use n.
	switch {
	case text == "" && (verb == 'd' || verb == 'b'):
		// An empty numeric argument is a quota limit that is not set.
		text = "-"
	case verb == 'q':
		text = strconv.Quote(text)
	case verb == 't':
		text = time.Duration(n).Round(time.Millisecond).String()
	case verb != 's' && n == Unlimited:
		text = "unlimited"
	case verb == 'b':
		text = FormatSize(n)
	}
	_, _ = io.WriteString(out, text)
}
