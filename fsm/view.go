package fsm

import (
	"cmp"
	"iter"
	"net/netip"
	"strings"

	"github.com/cairn-storage/cairn"
)

// View is an immutable view of the state after one log entry. Callers must not modify the rows that
// it returns. A nil result means that the row does not exist. Two reads of one row may return
// different pointers. Iterators yield in key order unless documented otherwise.
//
// A View is safe for concurrent use and never blocks the machine. It keeps its rows in memory for
// as long as it is referenced.
type View struct {
	index  uint64
	digest uint64
	clusterTables
	shareTables
	historyTables
	ledger ledger
	accountTables
	networkTables
}

// Index returns the log index of the last entry applied to this state.
func (v *View) Index() uint64 { return v.index }

// Digest returns the XOR of the hashes of all rows. Equal states have equal digests on every node.
func (v *View) Digest() uint64 { return v.digest }

// Cluster returns the cluster's row, or nil before InitCluster.
func (v *View) Cluster() *cairn.Cluster { return getRow(v.clusters, "cluster") }

// Share returns the share with the ID, or nil.
func (v *View) Share(id cairn.ShareID) *cairn.Share { return getRow(v.shares, string(id)) }

// ShareByName returns the project's share with that format and name, or nil.
func (v *View) ShareByName(project cairn.ProjectID, format cairn.Format, name string) *cairn.Share {
	return firstRow(scanIndex(v.shares, sharesByName, shareNameKey(project, format, name)))
}

// Shares yields the shares of a project, or of all projects if it is "", ordered by project and
// name. It includes a share in the recycle bin only while that share is still exported.
func (v *View) Shares(project cairn.ProjectID) iter.Seq[*cairn.Share] {
	return scanIndex(v.shares, sharesByName, projectPrefix(project))
}

// SharesStartingAt is like Shares but starts at a given position, for pagination. The arguments
// "from" and "name" are the project and name of the first share.
func (v *View) SharesStartingAt(project, from cairn.ProjectID, name string) iter.Seq[*cairn.Share] {
	return scanFrom(v.shares, sharesByName, projectPrefix(project), projectPrefix(from)+name)
}

// PublicShares yields the shares whose records every project can read, ordered by project and name.
func (v *View) PublicShares() iter.Seq[*cairn.Share] { return scanIndex(v.shares, sharesPublic, "") }

// SharesFrom yields the shares that were created from the snapshot.
func (v *View) SharesFrom(id cairn.SnapshotID) iter.Seq[*cairn.Share] {
	return scanIndex(v.shares, sharesBySource, string(id)+"\x00")
}

// Group returns the group with the ID, or nil.
func (v *View) Group(id cairn.GroupID) *cairn.Group { return getRow(v.groups, string(id)) }

// GroupByName returns the project's group with that name, or nil.
func (v *View) GroupByName(project cairn.ProjectID, name string) *cairn.Group {
	return firstRow(scanIndex(v.groups, groupsByName, string(project)+"\x00"+name+"\x00"))
}

// Groups yields the groups of a project, or of all projects if it is "", ordered by project and
// name.
func (v *View) Groups(project cairn.ProjectID) iter.Seq[*cairn.Group] {
	return scanIndex(v.groups, groupsByName, projectPrefix(project))
}

// Members yields the shares in a group, oldest first.
func (v *View) Members(id cairn.GroupID) iter.Seq[*cairn.Share] {
	return scanIndex(v.shares, sharesByGroup, string(id)+"\x00")
}

// GroupSnapshot returns the group snapshot with the ID, or nil.
func (v *View) GroupSnapshot(id cairn.GroupSnapshotID) *cairn.GroupSnapshot {
	return getRow(v.groupSnapshots, string(id))
}

// GroupSnapshots yields the snapshots of a group, oldest first.
func (v *View) GroupSnapshots(id cairn.GroupID) iter.Seq[*cairn.GroupSnapshot] {
	return scanIndex(v.groupSnapshots, groupSnapshotsByGroup, string(id)+"\x00")
}

// Replica returns the replica with the ID, or nil.
func (v *View) Replica(id cairn.ReplicaID) *cairn.Replica { return getRow(v.replicas, string(id)) }

// Replicas yields all replicas.
func (v *View) Replicas() iter.Seq[*cairn.Replica] { return scanRows(v.replicas, "") }

// ReplicasOf yields the replicas of a share.
func (v *View) ReplicasOf(id cairn.ShareID) iter.Seq[*cairn.Replica] {
	return scanIndex(v.replicas, replicasByShare, string(id)+"\x00")
}

// ReplicasOn yields the replicas that a node hosts, by pool.
func (v *View) ReplicasOn(id cairn.NodeID) iter.Seq[*cairn.Replica] {
	return scanIndex(v.replicas, replicasByPool, string(id)+"/")
}

// ReplicasIn yields the replicas in a pool.
func (v *View) ReplicasIn(id cairn.PoolID) iter.Seq[*cairn.Replica] {
	return scanIndex(v.replicas, replicasByPool, string(id)+"\x00")
}

// CountOn returns the number of replicas with the role on a node, without reading their rows.
func (v *View) CountOn(id cairn.NodeID, role cairn.Role) int {
	return v.replicas.raw.tally.countPrefix(string(role) + "\x00" + string(id) + "/")
}

// CountIn returns the number of replicas with the role in a pool, without reading their rows.
func (v *View) CountIn(id cairn.PoolID, role cairn.Role) int {
	return v.replicas.raw.tally.countPrefix(string(role) + "\x00" + string(id) + "\x00")
}

// Snapshot returns the snapshot with the ID, or nil.
func (v *View) Snapshot(id cairn.SnapshotID) *cairn.Snapshot { return getRow(v.snapshots, string(id)) }

// SnapshotByName returns the share's snapshot with that name, or nil.
func (v *View) SnapshotByName(id cairn.ShareID, name string) *cairn.Snapshot {
	share := v.Share(id)
	if share == nil {
		return nil
	}
	return firstRow(scanIndex(v.snapshots, snapshotsByName, string(share.Project)+"\x00"+string(id)+"\x00"+name+"\x00"))
}

// SnapshotsOf yields the snapshots of a share, oldest first.
func (v *View) SnapshotsOf(id cairn.ShareID) iter.Seq[*cairn.Snapshot] {
	return scanIndex(v.snapshots, snapshotsByOrder, string(id)+"\x00")
}

// Snapshots yields the snapshots of a project, or of all projects if it is "", ordered by project,
// share and name.
func (v *View) Snapshots(project cairn.ProjectID) iter.Seq[*cairn.Snapshot] {
	return scanIndex(v.snapshots, snapshotsByName, projectPrefix(project))
}

// Instance returns the instance (copy) of a snapshot on a replica, or nil.
func (v *View) Instance(snapshot cairn.SnapshotID, replica cairn.ReplicaID) *cairn.SnapshotInstance {
	return getRow(v.instances, instanceKey(snapshot, replica))
}

// InstancesOf yields the instances of a snapshot, one per replica.
func (v *View) InstancesOf(id cairn.SnapshotID) iter.Seq[*cairn.SnapshotInstance] {
	return scanRows(v.instances, string(id)+"/")
}

// SnapshotOrigin returns the name that an adopted snapshot had on its pool, or "" if Cairn took the
// snapshot.
func (v *View) SnapshotOrigin(id cairn.SnapshotID) string {
	if origin := getRow(v.origins, string(id)); origin != nil {
		return origin.Object
	}
	return ""
}

// Rule returns the access rule with the ID, or nil.
func (v *View) Rule(id cairn.RuleID) *cairn.AccessRule { return getRow(v.rules, string(id)) }

// RulesOf yields the access rules of a share, or of its snapshot if that is not "", ordered by kind
// and client.
func (v *View) RulesOf(share cairn.ShareID, snapshot cairn.SnapshotID) iter.Seq[*cairn.AccessRule] {
	return scanIndex(v.rules, rulesByTarget, ruleTargetKey(share, snapshot))
}

// WorstRuleState returns RuleError if a rule of the share has failed, else the state of a rule with
// a pending change, else RuleActive. It returns "" for a share without rules, and reads at most one
// row.
func (v *View) WorstRuleState(share cairn.ShareID) cairn.RuleState {
	target := ruleTargetKey(share, "")
	for range v.rules.raw.scanIndexKeys(rulesByTarget, target) {
		if rule := firstRow(scanIndex(v.rules, rulesNotActive, target)); rule != nil {
			return rule.State
		}
		return cairn.RuleActive
	}
	return ""
}

func (v *View) allRulesOf(share cairn.ShareID) iter.Seq[*cairn.AccessRule] {
	return scanIndex(v.rules, rulesByTarget, string(share)+"\x00")
}

// AllRulesOf yields the access rules of a share and of all its snapshots.
func (v *View) AllRulesOf(share cairn.ShareID) iter.Seq[*cairn.AccessRule] {
	return v.allRulesOf(share)
}

// ServiceAddress returns the service address of the share, or an invalid prefix if it has none.
func (v *View) ServiceAddress(id cairn.ShareID) netip.Prefix {
	row := getRow(v.addresses, string(id))
	if row == nil {
		return netip.Prefix{}
	}
	prefix, _ := netip.ParsePrefix(row.Address) // Stored addresses are always valid.
	return prefix
}

// Task returns the share's newest exclusive task, or nil. A share runs only one exclusive task at a
// time.
func (v *View) Task(id cairn.ShareID) *cairn.Task { return getRow(v.tasks, string(id)) }

// Tasks yields the newest exclusive task of each share of a project, or of all projects if it is
// "", ordered by project and share.
func (v *View) Tasks(project cairn.ProjectID) iter.Seq[*cairn.Task] {
	return scanIndex(v.tasks, tasksByProject, projectPrefix(project))
}

// Node returns the node with the ID, or nil.
func (v *View) Node(id cairn.NodeID) *cairn.Node { return getRow(v.nodes, string(id)) }

// NodeByName returns the node with that name, or nil.
func (v *View) NodeByName(name string) *cairn.Node {
	return firstRow(scanIndex(v.nodes, nodesByName, name+"\x00"))
}

// Nodes yields all nodes.
func (v *View) Nodes() iter.Seq[*cairn.Node] { return scanRows(v.nodes, "") }

// NodesByName yields all nodes in order of name.
func (v *View) NodesByName() iter.Seq[*cairn.Node] { return scanIndex(v.nodes, nodesByName, "") }

// Pool returns the pool with the ID, or nil.
func (v *View) Pool(id cairn.PoolID) *cairn.Pool { return getRow(v.pools, string(id)) }

// Pools yields all pools.
func (v *View) Pools() iter.Seq[*cairn.Pool] { return scanRows(v.pools, "") }

// PoolsOf yields the pools of a node.
func (v *View) PoolsOf(id cairn.NodeID) iter.Seq[*cairn.Pool] {
	return scanRows(v.pools, string(id)+"/")
}

// Provisioned returns the number of bytes provisioned on the pool, excluding shares in the recycle
// bin.
func (v *View) Provisioned(id cairn.PoolID) int64 {
	if p := getRow(v.provisioned, string(id)); p != nil {
		return p.Bytes
	}
	return 0
}

// Type returns the share type with that name, or nil. The type may be deleted but still used by
// shares in the recycle bin.
func (v *View) Type(name string) *cairn.ShareType { return getRow(v.types, name) }

// OfferedType returns the share type with that name, or nil if new shares cannot use it.
func (v *View) OfferedType(name string) *cairn.ShareType {
	if t := v.Type(name); t != nil && !t.Retired {
		return t
	}
	return nil
}

// Types yields the share types that new shares can use.
func (v *View) Types() iter.Seq[*cairn.ShareType] {
	return func(yield func(*cairn.ShareType) bool) {
		for t := range scanRows(v.types, "") {
			if !t.Retired && !yield(t) {
				return
			}
		}
	}
}

// Quota returns the project's quota. A project without a configured quota has no limits.
func (v *View) Quota(id cairn.ProjectID) cairn.Quota {
	if q := getRow(v.quotas, string(id)); q != nil {
		return *q
	}
	return cairn.Quota{Project: id, Limits: cairn.Limits{
		Shares: cairn.Unlimited, Bytes: cairn.Unlimited, Snapshots: cairn.Unlimited, SnapshotBytes: cairn.Unlimited,
	}}
}

// Usage returns the project's current quota usage.
func (v *View) Usage(id cairn.ProjectID) cairn.Usage {
	if u := getRow(v.usage, string(id)); u != nil {
		return *u
	}
	return cairn.Usage{Project: id}
}

// Projects yields the projects that have a quota or any usage.
func (v *View) Projects() iter.Seq[cairn.ProjectID] {
	return func(yield func(cairn.ProjectID) bool) {
		next, stop := iter.Pull(scanRows(v.usage, ""))
		defer stop()
		used, more := next()
		for q := range scanRows(v.quotas, "") {
			for ; more && used.Project < q.Project; used, more = next() {
				if !yield(used.Project) {
					return
				}
			}
			if more && used.Project == q.Project {
				used, more = next()
			}
			if !yield(q.Project) {
				return
			}
		}
		for ; more; used, more = next() {
			if !yield(used.Project) {
				return
			}
		}
	}
}

// User returns the user with that name, or nil.
func (v *View) User(name string) *cairn.User { return getRow(v.users, name) }

// Users yields all users.
func (v *View) Users() iter.Seq[*cairn.User] { return scanRows(v.users, "") }

// Token returns the join token with the ID, or nil.
func (v *View) Token(id cairn.TokenID) *cairn.JoinToken { return getRow(v.tokens, string(id)) }

// Tokens yields all join tokens.
func (v *View) Tokens() iter.Seq[*cairn.JoinToken] { return scanRows(v.tokens, "") }

// Events yields the events whose Seq is greater than after, oldest first. Each project's oldest
// events are evicted, so some are missing if LastEvictedEvent is greater than after.
func (v *View) Events(after uint64) iter.Seq[*cairn.Event] {
	return scanFrom(v.events, primaryKey, "", sortableNumberKey(after+1))
}

// FirstEvent returns the Seq of the oldest retained event, or 0 if there is none.
func (v *View) FirstEvent() uint64 { return parseNumberKey(v.events.raw.rows.First().Key()) }

// LastEvent returns the Seq of the newest event, or 0 if there is none.
func (v *View) LastEvent() uint64 { return parseNumberKey(v.events.raw.rows.Last().Key()) }

// CommandVersion returns the newest command version that every node supports.
func (v *View) CommandVersion() uint32 {
	return min(CurrentVersion, cmp.Or(v.minNodeVersion(), CurrentVersion))
}

// OutdatedNodeNames returns the names of the nodes that do not support the command version.
func (v *View) OutdatedNodeNames(version uint32) (names []string) {
	if v.hasVersion(version) {
		return nil
	}
	for n := range v.Nodes() {
		if n.CommandVersion < version && !n.Lost {
			names = append(names, n.Name)
		}
	}
	return names
}

// hasVersion reports whether every node supports the command version. It is false without nodes.
// Commands use it to decide whether a rule of that version applies. Node rows are replicated, so
// every node, and every replay of an old log, decides the same way at the same entry.
func (v *View) hasVersion(version uint32) bool { return v.minNodeVersion() >= version }

// AllowsJournal reports whether every node can read a Raft log that has a journal. From then on, no
// node may be downgraded to a version that cannot.
func (v *View) AllowsJournal() bool { return v.hasVersion(journalVersion) }

// minNodeVersion returns the lowest command version among the nodes that are not lost, or 0 without
// nodes.
func (v *View) minNodeVersion() uint32 {
	oldest, _ := v.nodes.raw.indexes[nodesByVersion].first()
	return uint32(parseNumberKey(oldest))
}

func projectPrefix(project cairn.ProjectID) string {
	if project == "" {
		return ""
	}
	return string(project) + "\x00"
}

// Request returns the ID of the object that the request with this idempotency token addressed.
// known is false if the token is unknown or was evicted.
func (v *View) Request(token string) (id string, known bool) {
	done := getRow(v.requests, token)
	if done == nil {
		return "", false
	}
	kind, id, _ := strings.Cut(done.Target, "/")
	// Strip any suffix after the ID, except from a pool ID, which itself contains a slash.
	if kind != string(cairn.KindPool) {
		id, _, _ = strings.Cut(id, "/")
	}
	return id, true
}
