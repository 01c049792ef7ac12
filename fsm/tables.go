package fsm

import (
	"iter"

	"github.com/cairn-storage/cairn"
)

// Table names a table in changes, digests and snapshots. Names are append-only.
type Table string

// The tables. TableDivergence has no rows: a change of it says that Machine.Divergence may have news.
const (
	TableCluster        Table = "cluster"
	TableNodes          Table = "nodes"
	TablePools          Table = "pools"
	TableProvisioned    Table = "provisioned"
	TableTypes          Table = "types"
	TableQuotas         Table = "quotas"
	TableUsage          Table = "usage"
	TableUsers          Table = "users"
	TableTokens         Table = "tokens"
	TableAPITokens      Table = "apitokens"
	TableGrants         Table = "grants"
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
	TableGroups         Table = "groups"
	TableGroupSnapshots Table = "groupsnapshots"
	TableMoves          Table = "moves"
	TableFailures       Table = "failures"
	TableEvents         Table = "events"
	TableRequests       Table = "requests"
	TableHorizons       Table = "horizons"
	TableDivergence     Table = "divergence"
)

// fleet is the tables of machines and of those who may use them.
type fleet struct {
	clusters    *table[cairn.Cluster]
	nodes       *table[cairn.Node]
	pools       *table[cairn.Pool]
	provisioned *table[provision]
	types       *table[cairn.ShareType]
	quotas      *table[cairn.Quota]
	usage       *table[cairn.Usage]
	users       *table[cairn.User]
	tokens      *table[cairn.JoinToken]
	apiTokens   *table[cairn.APIToken]
	grants      *table[cairn.Grant]
}

// work is the tables of shares and what belongs to them.
type work struct {
	shares         *table[cairn.Share]
	replicas       *table[cairn.Replica]
	snapshots      *table[cairn.Snapshot]
	instances      *table[cairn.SnapshotInstance]
	origins        *table[cairn.SnapshotOrigin]
	rules          *table[cairn.AccessRule]
	tasks          *table[cairn.Task] // the newest exclusive task of each share
	running        *table[cairn.Task] // all other running tasks, except moves
	addresses      *table[cairn.ServiceAddress]
	groups         *table[cairn.Group]
	groupSnapshots *table[cairn.GroupSnapshot]
	moves          *table[cairn.Move]
	failures       *table[cairn.LoopFailure]
}

// journal is the tables of what happened.
type journal struct {
	events   *table[cairn.Event]
	requests *table[request]
	horizons *table[horizon]
	ended    *table[cairn.Task]
}

// provision is how many bytes have been promised on a pool. It is a row of its own, beside the pool that the node reports.
type provision struct {
	Pool  cairn.PoolID
	Bytes int64
	// Binned is what deleted shares have there that can be restored, or are on their way out of the recycle bin.
	Binned int64 `since:"3"`
}

// The indexes of the tables that have them, in the order of newTables. Parts of a key end with a zero byte, which no name
// and no identifier can hold, so a prefix never matches half a part.
const (
	nodesByName    = 0
	nodesByVersion = 1

	sharesByName   = 0
	sharesBySource = 1
	sharesByGroup  = 2
	sharesInBin    = 3
	sharesCreating = 4
	sharesFaulty   = 5

	replicasByShare   = 0
	replicasByPool    = 1
	replicasOutOfSync = 2

	snapshotsByOrder = 0
	snapshotsByName  = 1
	snapshotsFaulty  = 2

	instancesByReplica    = 0
	rulesByTarget         = 0
	rulesByLogin          = 1
	rulesByFoldedLogin    = 2
	rulesByUID            = 3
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
		fleet: fleet{
			clusters:    newTable(TableCluster, func(*cairn.Cluster) string { return "cluster" }),
			nodes:       newTable(TableNodes, func(n *cairn.Node) string { return string(n.ID) }, func(n *cairn.Node) string { return n.Name + "\x00" }, versionKey),
			pools:       newTable(TablePools, func(p *cairn.Pool) string { return string(p.ID) }),
			provisioned: newTable(TableProvisioned, func(p *provision) string { return string(p.Pool) }),
			types:       newTable(TableTypes, func(t *cairn.ShareType) string { return t.Name }),
			quotas:      newTable(TableQuotas, func(q *cairn.Quota) string { return string(q.Project) }),
			usage:       newTable(TableUsage, func(u *cairn.Usage) string { return string(u.Project) }),
			users:       newTable(TableUsers, func(u *cairn.User) string { return u.Name }),
			tokens:      newTable(TableTokens, func(t *cairn.JoinToken) string { return string(t.ID) }),
			apiTokens:   newAPITokens(),
			grants:      newGrants(),
		},
		work:    newWork(),
		journal: newJournal(),
	}
}

func newJournal() journal {
	project := func(e *cairn.Event) string { return ownerKey(e.Project) }
	return journal{
		events: newTable(TableEvents, func(e *cairn.Event) string { return numberKey(e.Seq) }, project).countedBy(project),
		requests: newTable(TableRequests, func(r *request) string { return r.Token },
			func(r *request) string { return numberKey(r.Seq) },
			func(r *request) string { return ownerKey(r.Actor) + numberKey(r.Seq) }).
			countedBy(func(r *request) string { return ownerKey(r.Actor) }),
		ended: newTable(TableEndedTasks, taskID,
			func(t *cairn.Task) string { return ownerKey(t.Project) + numberKey(uint64(t.EndedAt)) },
			func(t *cairn.Task) string { return numberKey(uint64(t.EndedAt)) }).
			countedBy(func(t *cairn.Task) string { return ownerKey(t.Project) }),
		horizons: newTable(TableHorizons, func(h *horizon) string { return ownerKey(h.Project) }, func(h *horizon) string { return numberKey(h.Seq) }),
	}
}

func newWork() work {
	return work{
		shares: newTable(TableShares, func(s *cairn.Share) string { return string(s.ID) },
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
				return shareNameKey(s.Project, s.Format, s.Name) + numberKey(uint64(s.Bin.At))
			},
			func(s *cairn.Share) string {
				if s.Status != cairn.StatusCreating {
					return ""
				}
				return string(s.ID)
			},
			func(s *cairn.Share) string { return faultyKey(s.Fault, s.ID) }).
			ownedBy(func(r *cairn.Share) string { return string(r.ID) }).
			records(func(r *cairn.Share) cairn.ProjectID { return r.Project }, func(r *cairn.Share) int { return metadataBytes(r.Name, r.Description, r.Metadata) }),
		replicas: newTable(TableReplicas, func(r *cairn.Replica) string { return string(r.ID) },
			func(r *cairn.Replica) string { return string(r.Share) + "\x00" },
			func(r *cairn.Replica) string { return string(r.Pool) + "\x00" }, outOfSyncKey).
			ownedBy(func(r *cairn.Replica) string { return string(r.Share) }).
			countedBy(func(r *cairn.Replica) string { return string(r.Role) + "\x00" + string(r.Pool) + "\x00" }),
		snapshots: newTable(TableSnapshots, func(s *cairn.Snapshot) string { return string(s.ID) },
			func(s *cairn.Snapshot) string { return string(s.Share) + "\x00" + numberKey(s.Order) },
			func(s *cairn.Snapshot) string {
				return string(s.Project) + "\x00" + string(s.Share) + "\x00" + s.Name + "\x00"
			},
			func(s *cairn.Snapshot) string { return faultyKey(s.Fault, s.Share) }).
			ownedBy(func(r *cairn.Snapshot) string { return string(r.Share) }).
			records(func(r *cairn.Snapshot) cairn.ProjectID { return r.Project }, func(r *cairn.Snapshot) int { return metadataBytes(r.Name, r.Description, r.Metadata) }),
		instances: newTable(TableInstances, func(i *cairn.SnapshotInstance) string { return instanceKey(i.Snapshot, i.Replica) },
			func(i *cairn.SnapshotInstance) string { return string(i.Replica) + "\x00" }),
		origins: newTable(TableOrigins, func(o *cairn.SnapshotOrigin) string { return string(o.Snapshot) }),
		rules: newTable(TableRules, func(r *cairn.AccessRule) string { return string(r.ID) },
			func(r *cairn.AccessRule) string {
				return ruleTargetKey(r.Share, r.Snapshot) + string(r.Kind) + "\x00" + r.Who + "\x00"
			},
			loginIndex(loginOwner), loginIndex(foldedLogin), loginIndex(uidKey)).
			ownedBy(func(r *cairn.AccessRule) string { return string(r.Share) }).
			records(func(r *cairn.AccessRule) cairn.ProjectID { return r.Project }, func(r *cairn.AccessRule) int { return len(r.Who) + len(r.Initiator) }),
		tasks: newTable(TableTasks, func(t *cairn.Task) string { return string(t.Share) },
			func(t *cairn.Task) string { return string(t.Project) + "\x00" + string(t.Share) + "\x00" },
			func(t *cairn.Task) string { return ownerKey(t.ID) }, parentKey),
		running: newTable(TableRunningTasks, taskID, runningKey, parentKey),
		addresses: newTable(TableAddresses, func(a *cairn.ServiceAddress) string { return string(a.Share) },
			func(a *cairn.ServiceAddress) string { return addressKey(a.Address) }),
		groups: newTable(TableGroups, func(g *cairn.Group) string { return string(g.ID) },
			func(g *cairn.Group) string { return string(g.Project) + "\x00" + g.Name + "\x00" }).
			records(func(r *cairn.Group) cairn.ProjectID { return r.Project }, func(r *cairn.Group) int { return metadataBytes(r.Name, r.Description, r.Metadata) }),
		groupSnapshots: newTable(TableGroupSnapshots, func(s *cairn.GroupSnapshot) string { return string(s.ID) },
			func(s *cairn.GroupSnapshot) string { return string(s.Group) + "\x00" }).
			ownedBy(func(r *cairn.GroupSnapshot) string { return string(r.ID) }).
			records(func(r *cairn.GroupSnapshot) cairn.ProjectID { return r.Project }, func(r *cairn.GroupSnapshot) int { return metadataBytes(r.Name, r.Description, r.Metadata) }),
		moves: newTable(TableMoves, func(m *cairn.Move) string { return string(m.Share) },
			func(m *cairn.Move) string { return string(m.Project) + "\x00" + string(m.Share) + "\x00" },
			func(m *cairn.Move) string { return ownerKey(m.ID) }),
		failures: newTable(TableFailures, func(f *cairn.LoopFailure) string { return failureKey(f.Node, f.ID) },
			func(f *cairn.LoopFailure) string { return f.Owner + "\x00" }),
	}
}

// versionKey leaves out lost nodes: they never apply a command again.
func versionKey(n *cairn.Node) string {
	if n.Lost {
		return ""
	}
	return numberKey(uint64(n.CommandVersion))
}

func shareNameKey(project cairn.ProjectID, format cairn.Format, name string) string {
	return string(project) + "\x00" + name + "\x00" + string(format) + "\x00"
}

func instanceKey(snapshot cairn.SnapshotID, replica cairn.ReplicaID) string {
	return string(snapshot) + "/" + string(replica)
}

func ruleTargetKey(share cairn.ShareID, snapshot cairn.SnapshotID) string {
	return string(share) + "\x00" + string(snapshot) + "\x00"
}

// numberKey renders n so that keys sort like numbers.
func numberKey(n uint64) string {
	var key [20]byte
	for i := range key {
		key[len(key)-1-i] = '0' + byte(n%10)
		n /= 10
	}
	return string(key[:])
}

// numberOf reverses numberKey; "" is 0.
func numberOf(key string) (n uint64) {
	for _, digit := range []byte(key) {
		n = 10*n + uint64(digit-'0')
	}
	return n
}

// anyTable is what digests and snapshots need of a table.
type anyTable interface {
	tableName() Table
	len() int
	// encoded yields the key and the bytes of every row, in order of key; they are good until the next one.
	encoded() iter.Seq2[[]byte, []byte]
	load() loader
}

// tables lists all tables in the order of snapshots.
func (v *View) tables() []anyTable {
	return []anyTable{
		v.clusters, v.nodes, v.pools, v.provisioned, v.types, v.quotas, v.usage, v.users, v.tokens, v.apiTokens, v.grants,
		v.shares, v.replicas, v.snapshots, v.instances, v.rules, v.tasks, v.origins, v.addresses, v.groups, v.groupSnapshots, v.moves, v.failures,
		v.events, v.requests, v.horizons, v.running, v.ended,
	}
}

// clone freezes the state: neither of the two sees what the other changes from now on.
func (v *View) clone(use purpose) *View {
	return &View{
		index: v.index, digest: v.digest,
		fleet: fleet{
			v.clusters.clone(use), v.nodes.clone(use), v.pools.clone(use), v.provisioned.clone(use), v.types.clone(use), v.quotas.clone(use),
			v.usage.clone(use), v.users.clone(use), v.tokens.clone(use), v.apiTokens.clone(use), v.grants.clone(use),
		},
		work: work{
			v.shares.clone(use), v.replicas.clone(use), v.snapshots.clone(use), v.instances.clone(use), v.origins.clone(use), v.rules.clone(use), v.tasks.clone(use), v.running.clone(use),
			v.addresses.clone(use), v.groups.clone(use), v.groupSnapshots.clone(use), v.moves.clone(use), v.failures.clone(use),
		},
		journal: journal{v.events.clone(use), v.requests.clone(use), v.horizons.clone(use), v.ended.clone(use)},
	}
}
