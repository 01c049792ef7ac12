package policy

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

// rolesCluster is a real state machine with the nodes n1 to n3, and the share "s". Each replica has the
// name of its node, and n1 is active.
type rolesCluster struct {
	*testing.T
	*fsm.Machine
	now     time.Time
	latency map[cairn.PoolID]cairn.DiskLatency
}

// newRolesCluster creates an NFS share with a service address, or an NBD volume if the type is synchronous.
func newRolesCluster(t *testing.T, kind cairn.ShareType) *rolesCluster {
	return newRolesClusterAt(t, kind, fsm.CurrentVersion)
}

func newRolesClusterAt(t *testing.T, kind cairn.ShareType, version uint32) *rolesCluster {
	return newRolesClusterWith(t, kind, version, nil)
}

// newRolesClusterWith lets edit, which may be nil, change the command that creates the share.
func newRolesClusterWith(t *testing.T, kind cairn.ShareType, version uint32, edit func(*fsm.CreateFencedShare)) *rolesCluster {
	c := &rolesCluster{T: t, Machine: fsm.New(), now: time.Unix(1e9, 0), latency: make(map[cairn.PoolID]cairn.DiskLatency)}
	c.apply(&fsm.InitCluster{
		Cluster: cairn.Cluster{ID: "c", Name: "test", CAFingerprint: strings.Repeat("0", 64)},
		Admin:   cairn.User{Name: "admin", Role: cairn.UserAdmin, Serial: "01"},
	})
	create := fsm.CreateShare{Share: cairn.Share{ID: "s", Project: cairn.DefaultProject, Name: "s", Type: "t", Size: 1 << 20, Format: cairn.FormatFiles, Protocol: cairn.ProtocolNFS}}
	for i, id := range []cairn.NodeID{"n1", "n2", "n3"} {
		if hash := make([]byte, 32); i > 0 {
			c.apply(&fsm.CreateJoinToken{Token: cairn.JoinToken{ID: cairn.TokenID(id), Node: id, Name: string(id), SecretHash: hash, ExpiresAt: 1 << 62}},
				&fsm.ConsumeJoinToken{ID: cairn.TokenID(id), SecretHash: hash, KeyHash: hash})
		}
		pool := cairn.Pool{
			ID: cairn.MakePoolID(id, "p"), Node: id, Name: "p", Driver: "dir", Total: 1 << 40, OverSubscriptionPercent: 100,
			Capabilities: []cairn.Capability{cairn.CapFence, cairn.CapLiveSnapshot, cairn.CapReplicate, cairn.CapSnapshot},
			Protocols:    []cairn.Protocol{cairn.ProtocolISCSI, cairn.ProtocolNBD, cairn.ProtocolNFS},
		}
		c.apply(&fsm.RegisterNode{Node: cairn.Node{ID: id, Name: string(id), Address: "a", CommandVersion: version}}, &fsm.RegisterPools{Node: id, Pools: []cairn.Pool{pool}})
		c.latency[pool.ID] = cairn.DiskLatency{Typical: time.Millisecond}
		create.Replicas = append(create.Replicas, fsm.Placement{ID: cairn.ReplicaID(id), Pool: pool.ID})
	}
	command := fsm.Command(&create)
	if kind.Replication == cairn.ReplicationSync {
		create.Share.Format, create.Share.Protocol = cairn.FormatBlock, cairn.ProtocolNBD
	} else if kind.Failover == cairn.FailoverAuto {
		command = &fsm.CreateFencedShare{Create: create, Address: "10.0.0.9/24"}
	}
	if edit != nil {
		fenced := &fsm.CreateFencedShare{Create: create}
		edit(fenced)
		command = fenced
	}
	kind.Name, kind.Format = "t", create.Share.Format
	c.apply(&fsm.CreateType{Type: kind}, command)
	c.settle()
	return c
}

func (c *rolesCluster) apply(commands ...fsm.Command) {
	c.Helper()
	for _, command := range commands {
		result := c.Apply(c.View().Index()+1, fsm.Encode(fsm.Meta{At: c.now.UnixNano(), Actor: "user/admin"}, command))
		if err := errors.Join(append(result.Each, result.Err)...); err != nil {
			c.Fatalf("%T: %v", command, err)
		}
	}
}

func (c *rolesCluster) share() *cairn.Share     { return c.View().Share("s") }
func (c *rolesCluster) roles() Roles            { return Roles{View: c.View(), Now: c.now, Latency: c.latency} }
func (c *rolesCluster) candidates() []Candidate { return Candidates(c.View(), c.share()) }

// settle plays the actors until all standbys are in sync, and a promotion has ended.
func (c *rolesCluster) settle() {
	c.Helper()
	for range 4 {
		for old := range c.View().ReplicasOf("s") {
			r := c.View().Replica(old.ID)
			have := cairn.ReplicaHave{Presence: cairn.Present, Size: r.Want.Size, InSync: r.Role == cairn.RoleStandby, Synced: r.Want.SyncTo}
			if r.Want.Sealed {
				have.Sealed = cairn.SnapshotID(fmt.Sprint("last-", r.Epoch))
			}
			c.apply(&fsm.ReportReplica{Node: r.Node, Replica: r.ID, Generation: r.Generation, Epoch: r.Epoch, Have: have})
		}
		if c.View().MirrorSet("s") != nil {
			c.changeMirrors(func(m *fsm.ChangeMirrors) {
				for _, s := range c.candidates() {
					m.Mirrors = append(m.Mirrors, s.Row.ID)
				}
			})
		}
	}
}

func (c *rolesCluster) changeMirrors(edit func(*fsm.ChangeMirrors)) {
	c.Helper()
	active := c.share().Active
	m := &fsm.ChangeMirrors{Node: cairn.NodeID(active), Replica: active, Version: c.View().MirrorSet("s").Version}
	edit(m)
	c.apply(m)
}

// play applies events such as "slow n1, cut n2 n3, wait 1m".
func (c *rolesCluster) play(events string) {
	c.Helper()
	for event := range strings.SplitSeq(events, ", ") {
		if words := strings.Fields(event); len(words) > 0 {
			c.playEvent(words[0], words[1], words[len(words)-1])
		}
	}
}

func (c *rolesCluster) playEvent(verb, subject, last string) {
	c.Helper()
	node, replica, pool := cairn.NodeID(subject), cairn.ReplicaID(subject), cairn.MakePoolID(cairn.NodeID(subject), "p")
	task := cairn.TaskID(fmt.Sprint("task-", c.View().Index()))
	switch verb {
	case "wait":
		d, err := time.ParseDuration(subject)
		if err != nil {
			c.Fatal(err)
		}
		c.now = c.now.Add(d)
	case "slow":
		c.latency[pool] = cairn.DiskLatency{Typical: time.Second}
		c.apply(&fsm.ReportSlowPool{Pool: pool, IsSlow: true})
	case "unmeasured":
		delete(c.latency, pool)
	case "drain":
		c.apply(&fsm.DrainNode{Node: node, Draining: true})
	case "stop":
		c.apply(&fsm.ReportStopping{Node: node, RegisteredAt: c.View().Node(node).RegisteredAt})
	case "down":
		c.apply(&fsm.SetNodeState{Node: node, State: cairn.NodeDown})
	case "cut", "blame":
		c.apply(&fsm.SetNetworkFault{Node: node, Peers: []cairn.NodeID{cairn.NodeID(last)}, IsBlamed: verb == "blame"})
	case "no-protocol":
		row := *c.View().Pool(pool)
		row.Protocols = nil
		c.apply(&fsm.RegisterPools{Node: node, Pools: []cairn.Pool{row}})
	case "fail-pool":
		row := *c.View().Pool(pool)
		row.Fault = cairn.Fault{Code: cairn.FaultDisk, Message: "I/O error"}
		c.apply(&fsm.RegisterPools{Node: node, Pools: []cairn.Pool{row}})
	case "start-promotion":
		c.apply(&fsm.PromoteShare{Share: "s", Replica: replica, Task: task})
	case "serve", "link", "port":
		checks := c.View().ServiceChecks(c.share())
		id := checks[slices.IndexFunc(checks, func(id cairn.LoopID) bool { return string(id.Loop) == verb })]
		c.apply(&fsm.ReportLoops{Node: node, Failing: []cairn.LoopFailure{{Node: node, ID: id, Owner: subject, Message: verb + " fails"}}})
	case "eject-all-but":
		c.changeMirrors(func(m *fsm.ChangeMirrors) {
			m.Mirrors = slices.DeleteFunc([]cairn.ReplicaID{replica}, func(id cairn.ReplicaID) bool { return id == m.Replica })
		})
	case "promote", "hand-over":
		c.apply(&fsm.PromoteShare{Share: "s", Replica: replica, Task: task, IsHandover: verb == "hand-over"})
		c.settle()
	case "resign":
		c.changeMirrors(func(m *fsm.ChangeMirrors) { m.Successor = replica })
		c.settle()
	case "fail-promotion":
		c.apply(&fsm.PromoteShare{Share: "s", Replica: replica, Task: task}, &fsm.StopTask{Share: "s", Task: task, Overdue: 1})
		c.settle()
	default:
		c.Fatalf("unknown event %q", verb)
	}
}

// plan returns what the leader would do next without a failover.
func (c *rolesCluster) plan() (choice Choice) {
	if NeedsHandover(c.View(), c.share()) {
		choice = c.roles().HandOver(c.share(), c.candidates(), true)
	}
	if choice.To == nil && c.View().Node(cairn.NodeID(c.share().Active)).Draining {
		choice = c.roles().Drain(c.share(), c.candidates())
	}
	return choice
}

// wantChoice checks the chosen node, or the end of the reason to wait.
func wantChoice(t *testing.T, c Choice, want string) {
	t.Helper()
	if c.To != nil && c.To.Node.Name != want {
		t.Errorf("the role goes to %s, want %q", c.To.Node.Name, want)
	} else if isNode := len(want) == len("n1"); c.To == nil && (isNode || !strings.HasSuffix(c.Text, want) || want == "" && c.Text != "") {
		t.Errorf("the role stays with the reason %q, want %q", c.Text, want)
	}
}
