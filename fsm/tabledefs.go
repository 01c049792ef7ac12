package fsm

import (
	"github.com/cairn-storage/cairn"
)

// Table is the name of a table in changes, digests and snapshots. Released names never change.
type Table string

// The table names. TableDivergence has no rows: a change to it signals that the result of
// Machine.Divergence may have changed.
const (
	TableCluster        Table = "cluster"
	TableNodes          Table = "nodes"
	TablePools          Table = "pools"
	TableProvisioned    Table = "provisioned"
	TableTypes          Table = "types"
	TableQuotas         Table = "quotas"
	TableLimits         Table = "limits"
	TableUsage          Table = "usage"
	TableUsers          Table = "users"
	TableTokens         Table = "tokens"
	TableAPITokens      Table = "apitokens"
	TableGrants         Table = "grants"
	TableProjects       Table = "projects"
	TableRevocations    Table = "revocations"
	TableTombstones     Table = "tombstones"
	TableShares         Table = "shares"
	TableReplicas       Table = "replicas"
	TableSnapshots      Table = "snapshots"
	TableInstances      Table = "instances"
	TableOrigins        Table = "origins"
	TableRules          Table = "rules"
	TableTasks          Table = "tasks"
	TableRunningTasks   Table = "runningtasks"
	TableEndedTasks     Table = "endedtasks"
	TableAddresses      Table = "addresses"
	TableMirrorSets     Table = "mirrorsets"
	TableGroups         Table = "groups"
	TableGroupSnapshots Table = "groupsnapshots"
	TableGroupTypes     Table = "grouptypes"
	TableMoves          Table = "moves"
	TableFailures       Table = "failures"
	TableDocuments      Table = "documents"
	TableUnplaced       Table = "unplaced"
	TableEvents         Table = "events"
	TableRequests       Table = "requests"
	TableHorizons       Table = "horizons"
	TableDivergence     Table = "divergence"
	TableSettings       Table = "settings"
	TableRepositories   Table = "repositories"
	TableAlerts         Table = "alerts"
	TableVolumeKeys     Table = "volumekeys"
	TableMemberships    Table = "memberships"
	TableLUNCounters    Table = "luncounters"

	TableSegmentRanges    Table = "segmentranges"
	TableSegments         Table = "segments"
	TableAddressRanges    Table = "addressranges"
	TableShareNetworks    Table = "sharenetworks"
	TableSecurityServices Table = "securityservices"
	TableShareServers     Table = "shareservers"
)

// clusterTables holds the tables of nodes, pools, types, quotas and users.
type clusterTables struct {
	clusters    table[cairn.Cluster]
	nodes       table[cairn.Node]
	pools       table[cairn.Pool]
	provisioned table[provision]
	types       table[cairn.ShareType]
	quotas      table[cairn.Quota]
	limits      table[cairn.ScopedLimit]
	usage       table[cairn.Usage]
	users       table[cairn.User]
	tokens      table[cairn.JoinToken]
	apiTokens   table[cairn.APIToken]
	grants      table[cairn.Grant]
	settings    table[cairn.Setting]

	repositories table[cairn.RepositoryState]
	alerts       table[cairn.Alert]
	volumeKeys   table[cairn.VolumeKey]
	lunCounters  table[lunCounter]
}

// shareTables holds the tables of shares and their dependent rows.
type shareTables struct {
	shares         table[cairn.Share]
	replicas       table[cairn.Replica]
	snapshots      table[cairn.Snapshot]
	instances      table[cairn.SnapshotInstance]
	origins        table[cairn.SnapshotOrigin]
	rules          table[cairn.AccessRule]
	tasks          table[cairn.Task] // the newest exclusive task of each share
	running        table[cairn.Task] // running tasks that are neither exclusive nor moves
	addresses      table[cairn.ServiceAddress]
	groups         table[cairn.Group]
	groupSnapshots table[cairn.GroupSnapshot]
	moves          table[cairn.Move]
	failures       table[cairn.LoopFailure]
	groupTypes     table[cairn.GroupType]
	documents      table[cairn.Document]
	mirrorSets     table[cairn.MirrorSet]
	unplaced       table[UnplacedShare]
}

// historyTables holds the tables of events, past requests and ended tasks.
type historyTables struct {
	events   table[cairn.Event]
	requests table[request]
	horizons table[horizon]
	ended    table[cairn.Task]
}

// provision records the bytes provisioned on a pool. It is separate from the pool's row, which the
// node reports.
type provision struct {
	Pool  cairn.PoolID
	Bytes int64
	// Binned is the number of bytes of shares that are in the recycle bin or are being purged from
	// it.
	Binned int64 `since:"3"`
}

// The numbers of each table's indexes, in the order of the arguments to indexedBy. Each part of an
// index key ends with a zero byte, which no name or identifier contains, so a prefix never matches
// half a part.
const (
	nodesByName    = 0
	nodesByVersion = 1

	sharesByName      = 0
	sharesBySource    = 1
	sharesByGroup     = 2
	sharesInBin       = 3
	sharesCreating    = 4
	sharesFaulty      = 5
	sharesPublic      = 6
	sharesByServer    = 7
	sharesGatedByType = 8
	sharesApart       = 9
	sharesByKey       = 10

	replicasByShare   = 0
	replicasByPool    = 1
	replicasOutOfSync = 2

	snapshotsByOrder   = 0
	snapshotsByName    = 1
	snapshotsFaulty    = 2
	snapshotsDiverged  = 3
	snapshotsLocked    = 4
	snapshotsByLockEnd = 5

	instancesByReplica    = 0
	instancesNotPlain     = 1
	rulesByTarget         = 0
	rulesByLogin          = 1
	rulesByFoldedLogin    = 2
	rulesByUID            = 3
	rulesNotActive        = 4
	rulesByAccount        = 5
	groupRulesByProject   = 6
	rulesByNQN            = 7
	tasksByProject        = 0
	tasksByID             = 1
	tasksByParent         = 2
	runningByOwner        = 0
	runningByParent       = 1
	endedByProject        = 0
	endedByAge            = 1
	addressesByAddress    = 0
	groupsByName          = 0
	groupSnapshotsByGroup = 0
	requestsByAge         = 0
	requestsByActor       = 1
	eventsByProject       = 0
	horizonsBySeq         = 0
	movesByProject        = 0
	movesByID             = 1
	failuresByOwner       = 0
)

func newView() *View {
	return &View{
		clusterTables: clusterTables{
			clusters:    newTable(TableCluster, func(*cairn.Cluster) string { return "cluster" }),
			nodes:       newTable(TableNodes, func(n *cairn.Node) string { return string(n.ID) }, indexedBy(func(n *cairn.Node) string { return n.Name + "\x00" }, nodeVersionIndexKey)),
			pools:       newTable(TablePools, func(p *cairn.Pool) string { return string(p.ID) }),
			provisioned: newTable(TableProvisioned, func(p *provision) string { return string(p.Pool) }),
			types:       newTypeTable(),
			quotas:      newTable(TableQuotas, func(q *cairn.Quota) string { return string(q.Project) }),
			limits:      newLimitTable(),
			usage:       newTable(TableUsage, func(u *cairn.Usage) string { return string(u.Project) }),
			users:       newUserTable(),
			tokens:      newTable(TableTokens, func(t *cairn.JoinToken) string { return string(t.ID) }),
			apiTokens:   newAPITokenTable(),
			grants:      newGrantTable(),
			settings:    newTable(TableSettings, func(s *cairn.Setting) string { return s.Section }),

			repositories: newTable(TableRepositories, repositoryKey),
			alerts:       newTable(TableAlerts, func(a *cairn.Alert) string { return a.Name }),
			volumeKeys:   newVolumeKeyTable(),
			lunCounters:  newTable(TableLUNCounters, func(c *lunCounter) string { return sortableNumberKey(c.Slot) }),
		},
		shareTables:   newShareTables(),
		historyTables: newHistoryTables(),
		ledger:        newLedger(),
		accountTables: newAccountTables(),
		networkTables: newNetworkTables(),
	}
}

func newHistoryTables() historyTables {
	project := func(e *cairn.Event) string { return ownerKey(e.Project) }
	return historyTables{
		events: newTable(TableEvents, func(e *cairn.Event) string { return sortableNumberKey(e.Seq) }, indexedBy(project), rowCountsByKey(project)),
		requests: newTable(TableRequests, func(r *request) string { return r.Token }, indexedBy(
			func(r *request) string { return sortableNumberKey(r.Seq) },
			func(r *request) string { return ownerKey(r.Actor) + sortableNumberKey(r.Seq) }),
			rowCountsByKey(func(r *request) string { return ownerKey(r.Actor) })),
		ended: newTable(TableEndedTasks, taskID, indexedBy(
			func(t *cairn.Task) string { return ownerKey(t.Project) + sortableNumberKey(uint64(t.EndedAt)) },
			func(t *cairn.Task) string { return sortableNumberKey(uint64(t.EndedAt)) }),
			rowCountsByKey(func(t *cairn.Task) string { return ownerKey(t.Project) })),
		horizons: newTable(TableHorizons, func(h *horizon) string { return ownerKey(h.Project) }, indexedBy(func(h *horizon) string { return sortableNumberKey(h.Seq) })),
	}
}

func newShareTables() shareTables {
	return shareTables{
		shares: newTable(TableShares, func(s *cairn.Share) string { return string(s.ID) }, indexedBy(
			func(s *cairn.Share) string {
				if s.Bin.Closed {
					return ""
				}
				return shareNameKey(s.Project, s.Format, s.Name)
			},
			func(s *cairn.Share) string {
				if s.Source == "" {
					return ""
				}
				return string(s.Source) + "\x00"
			},
			func(s *cairn.Share) string {
				if s.Group == "" {
					return ""
				}
				return string(s.Group) + "\x00"
			},
			func(s *cairn.Share) string {
				if s.Bin.At == 0 {
					return ""
				}
				return shareNameKey(s.Project, s.Format, s.Name) + sortableNumberKey(uint64(s.Bin.At))
			},
			func(s *cairn.Share) string {
				if s.Status != cairn.StatusCreating {
					return ""
				}
				return string(s.ID)
			},
			shareIndexKeyIfUnhealthy, shareNameKeyIfPublished, serverIndexKey, typeIndexKeyIfGated, projectIndexKeyIfApart, keyIndexKeyIfEncrypted),
			taskOwnerKey(func(r *cairn.Share) string { return string(r.ID) }),
			ledgerCharges(chargesAffectedByShare),
			projectAccounting(func(r *cairn.Share) cairn.ProjectID { return r.Project }, func(r *cairn.Share) int {
				return metadataBytes(r.Name, r.DisplayName, r.Description, r.Metadata, r.Annotations)
			})),
		replicas: newTable(TableReplicas, func(r *cairn.Replica) string { return string(r.ID) }, indexedBy(
			func(r *cairn.Replica) string { return string(r.Share) + "\x00" },
			func(r *cairn.Replica) string { return string(r.Pool) + "\x00" }, shareIndexKeyIfOutOfSync),
			taskOwnerKey(func(r *cairn.Replica) string { return string(r.Share) }),
			ledgerCharges(chargesAffectedByReplica),
			rowCountsByKey(func(r *cairn.Replica) string { return string(r.Role) + "\x00" + string(r.Pool) + "\x00" })),
		snapshots: newTable(TableSnapshots, func(s *cairn.Snapshot) string { return string(s.ID) }, indexedBy(
			func(s *cairn.Snapshot) string { return string(s.Share) + "\x00" + sortableNumberKey(s.Order) },
			func(s *cairn.Snapshot) string {
				return string(s.Project) + "\x00" + string(s.Share) + "\x00" + s.Name + "\x00"
			},
			func(s *cairn.Snapshot) string { return shareIndexKeyIfFaulty(s.Fault, s.Share) }, shareIndexKeyIfDiverged,
			shareIndexKeyIfLocked, lockEndIndexKey),
			taskOwnerKey(func(r *cairn.Snapshot) string { return string(r.Share) }),
			ledgerCharges(chargesAffectedBySnapshot),
			projectAccounting(func(r *cairn.Snapshot) cairn.ProjectID { return r.Project }, func(r *cairn.Snapshot) int {
				return metadataBytes(r.Name, r.DisplayName, r.Description, r.Metadata, r.Annotations)
			})),
		instances: newTable(TableInstances, func(i *cairn.SnapshotInstance) string { return instanceKey(i.Snapshot, i.Replica) }, indexedBy(
			func(i *cairn.SnapshotInstance) string { return string(i.Replica) + "\x00" }, replicaIndexKeyUnlessPlain)),
		origins: newTable(TableOrigins, func(o *cairn.SnapshotOrigin) string { return string(o.Snapshot) }),
		rules: newTable(TableRules, func(r *cairn.AccessRule) string { return string(r.ID) }, indexedBy(
			func(r *cairn.AccessRule) string {
				return ruleTargetKey(r.Share, r.Snapshot) + string(r.Kind) + "\x00" + r.Who + "\x00"
			},
			indexOnlyRulesWithLogin(loginWithoutSuffix), indexOnlyRulesWithLogin(lowercaseLogin), indexOnlyRulesWithLogin(loginUIDIndexKey), ruleIndexKeyUnlessActive,
			accountIndexKey, groupRuleIndexKey, nqnIndexKey),
			taskOwnerKey(func(r *cairn.AccessRule) string { return string(r.Share) }),
			projectAccounting(func(r *cairn.AccessRule) cairn.ProjectID { return r.Project }, func(r *cairn.AccessRule) int {
				return len(r.Who) + len(r.Initiator) + len(r.Account) + len(r.NTHash) + pairBytes(r.Metadata) + pairBytes(r.Annotations)
			})),
		tasks: newTable(TableTasks, func(t *cairn.Task) string { return string(t.Share) }, indexedBy(
			func(t *cairn.Task) string { return string(t.Project) + "\x00" + string(t.Share) + "\x00" },
			func(t *cairn.Task) string { return ownerKey(t.ID) }, parentTaskIndexKey)),
		running: newTable(TableRunningTasks, taskID, indexedBy(runningTaskKey, parentTaskIndexKey)),
		addresses: newTable(TableAddresses, func(a *cairn.ServiceAddress) string { return string(a.Share) }, indexedBy(
			func(a *cairn.ServiceAddress) string { return addressKey(a.Address) }), ledgerCharges(chargesAffectedByAddress)),
		mirrorSets: newTable(TableMirrorSets, func(s *cairn.MirrorSet) string { return string(s.Share) }),
		groups: newTable(TableGroups, func(g *cairn.Group) string { return string(g.ID) }, indexedBy(
			func(g *cairn.Group) string { return string(g.Project) + "\x00" + g.Name + "\x00" }),
			ownCharge(func(v *View) table[cairn.Group] { return v.groups }, chargeOfGroup),
			projectAccounting(func(r *cairn.Group) cairn.ProjectID { return r.Project }, func(r *cairn.Group) int {
				return metadataBytes(r.Name, r.DisplayName, r.Description, r.Metadata, r.Annotations)
			})),
		groupSnapshots: newTable(TableGroupSnapshots, func(s *cairn.GroupSnapshot) string { return string(s.ID) }, indexedBy(
			func(s *cairn.GroupSnapshot) string { return string(s.Group) + "\x00" }),
			taskOwnerKey(func(r *cairn.GroupSnapshot) string { return string(r.ID) }),
			ownCharge(func(v *View) table[cairn.GroupSnapshot] { return v.groupSnapshots }, chargeOfGroupSnapshot),
			projectAccounting(func(r *cairn.GroupSnapshot) cairn.ProjectID { return r.Project }, func(r *cairn.GroupSnapshot) int {
				return metadataBytes(r.Name, r.DisplayName, r.Description, r.Metadata, r.Annotations)
			})),
		groupTypes: newGroupTypeTable(),
		moves: newTable(TableMoves, func(m *cairn.Move) string { return string(m.Share) }, indexedBy(
			func(m *cairn.Move) string { return string(m.Project) + "\x00" + string(m.Share) + "\x00" },
			func(m *cairn.Move) string { return ownerKey(m.ID) }), ledgerCharges(chargesAffectedByMove)),
		failures: newTable(TableFailures, func(f *cairn.LoopFailure) string { return loopFailureKey(f.Node, f.ID) }, indexedBy(
			func(f *cairn.LoopFailure) string { return f.Owner + "\x00" })),
		documents: newDocumentTable(),
		unplaced:  newUnplacedTable(),
	}
}

// nodeVersionIndexKey returns a node's key in the index by command version. It omits lost nodes,
// which never apply a command again.
func nodeVersionIndexKey(n *cairn.Node) string {
	if n.Lost {
		return ""
	}
	return sortableNumberKey(uint64(n.CommandVersion))
}

func shareNameKey(project cairn.ProjectID, format cairn.Format, name string) string {
	return string(project) + "\x00" + name + "\x00" + string(format) + "\x00"
}

func shareNameKeyIfPublished(s *cairn.Share) string {
	if !s.IsPublished() {
		return ""
	}
	return shareNameKey(s.Project, s.Format, s.Name)
}

// ruleIndexKeyUnlessActive sorts the failed rules of a target before its pending ones.
func ruleIndexKeyUnlessActive(r *cairn.AccessRule) string {
	switch r.State {
	case cairn.RuleActive:
		return ""
	case cairn.RuleError:
		return ruleTargetKey(r.Share, r.Snapshot) + "error"
	}
	return ruleTargetKey(r.Share, r.Snapshot) + "pending"
}

func instanceKey(snapshot cairn.SnapshotID, replica cairn.ReplicaID) string {
	return string(snapshot) + "/" + string(replica)
}

func ruleTargetKey(share cairn.ShareID, snapshot cairn.SnapshotID) string {
	return string(share) + "\x00" + string(snapshot) + "\x00"
}

// sortableNumberKey formats n as a key that sorts in numeric order.
func sortableNumberKey(n uint64) string {
	var key [20]byte
	for i := range key {
		key[len(key)-1-i] = '0' + byte(n%10)
		n /= 10
	}
	return string(key[:])
}

// parseNumberKey is the inverse of sortableNumberKey. It returns 0 for "".
func parseNumberKey(key string) (n uint64) {
	for _, digit := range []byte(key) {
		n = 10*n + uint64(digit-'0')
	}
	return n
}

// tables returns all tables in the order in which snapshots store them.
func (v *View) tables() []*rawTable {
	return []*rawTable{
		v.clusters.raw, v.nodes.raw, v.pools.raw, v.provisioned.raw, v.types.raw, v.quotas.raw, v.limits.raw,
		v.usage.raw, v.users.raw, v.tokens.raw, v.apiTokens.raw, v.grants.raw,
		v.shares.raw, v.replicas.raw, v.snapshots.raw, v.instances.raw, v.rules.raw, v.tasks.raw, v.origins.raw,
		v.addresses.raw, v.groups.raw, v.groupSnapshots.raw, v.moves.raw, v.failures.raw, v.documents.raw,
		v.events.raw, v.requests.raw, v.horizons.raw, v.running.raw, v.ended.raw,
		v.groupTypes.raw,
		v.projects.raw, v.revocations.raw, v.tombstones.raw,
		v.segmentRanges.raw, v.segments.raw, v.networks.raw, v.securityServices.raw, v.servers.raw,
		v.mirrorSets.raw, v.unplaced.raw, v.addressRanges.raw, v.settings.raw, v.repositories.raw,
		v.alerts.raw, v.memberships.raw, v.volumeKeys.raw, v.lunCounters.raw,
	}
}

// clone returns a copy-on-write copy of the state. Later changes to one copy are invisible to the
// other.
func (v *View) clone(mode cloneMode) *View {
	return &View{
		index: v.index, digest: v.digest, ledger: v.ledger.clone(),
		clusterTables: clusterTables{
			cloneTable(v.clusters, mode), cloneTable(v.nodes, mode), cloneTable(v.pools, mode), cloneTable(v.provisioned, mode),
			cloneTable(v.types, mode), cloneTable(v.quotas, mode), cloneTable(v.limits, mode),
			cloneTable(v.usage, mode), cloneTable(v.users, mode), cloneTable(v.tokens, mode), cloneTable(v.apiTokens, mode), cloneTable(v.grants, mode),
			cloneTable(v.settings, mode), cloneTable(v.repositories, mode),
			cloneTable(v.alerts, mode), cloneTable(v.volumeKeys, mode), cloneTable(v.lunCounters, mode),
		},
		shareTables: shareTables{
			cloneTable(v.shares, mode), cloneTable(v.replicas, mode), cloneTable(v.snapshots, mode), cloneTable(v.instances, mode),
			cloneTable(v.origins, mode), cloneTable(v.rules, mode), cloneTable(v.tasks, mode), cloneTable(v.running, mode),
			cloneTable(v.addresses, mode), cloneTable(v.groups, mode), cloneTable(v.groupSnapshots, mode),
			cloneTable(v.moves, mode), cloneTable(v.failures, mode), cloneTable(v.groupTypes, mode), cloneTable(v.documents, mode), cloneTable(v.mirrorSets, mode),
			cloneTable(v.unplaced, mode),
		},
		historyTables: historyTables{cloneTable(v.events, mode), cloneTable(v.requests, mode), cloneTable(v.horizons, mode), cloneTable(v.ended, mode)},
		accountTables: accountTables{cloneTable(v.projects, mode), cloneTable(v.revocations, mode), cloneTable(v.tombstones, mode), cloneTable(v.memberships, mode)},
		networkTables: v.networkTables.clone(mode),
	}
}
