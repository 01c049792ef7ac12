package guard_test

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"github.com/cairn-storage/cairn/cluster/guard"
)

const (
	heartbeat = 300 * time.Millisecond
	diskLimit = time.Second
)

// member is one Raft node with in-memory stores.
type member struct {
	*raft.Raft
	id     raft.ServerID
	disk   *hangingLog
	logs   raft.LogStore // replaces disk as the log store if not nil
	stable raft.StableStore
	snaps  raft.SnapshotStore
	wire   *faultyTransport

	ledger    *guard.Ledger
	transport *guard.Transport

	trailing uint64 // Raft's TrailingLogs; 0 means the default
}

// hangingLog is a log store whose writes can be made to hang.
type hangingLog struct {
	*raft.InmemStore
	mu   sync.Mutex
	hung chan struct{}
}

func (d *hangingLog) blockWrites() (release func()) {
	d.mu.Lock()
	defer d.mu.Unlock()
	hung := make(chan struct{})
	d.hung = hung
	return func() { close(hung) }
}

func (d *hangingLog) StoreLogs(logs []*raft.Log) error {
	d.mu.Lock()
	hung := d.hung
	d.mu.Unlock()
	if hung != nil {
		<-hung
	}
	return d.InmemStore.StoreLogs(logs)
}

// faultyTransport is a transport that can delay AppendEntries responses and partition peers.
type faultyTransport struct {
	*raft.InmemTransport
	mu   sync.Mutex
	held chan struct{}                                        // delayed responses wait until this channel is closed
	only func(raft.ServerID, *raft.AppendEntriesRequest) bool // selects the responses to delay
	cut  map[raft.ServerAddress]bool
	late chan heldResponse // receives each response that is being delayed
}

// heldResponse identifies a delayed response. Raft has at most one heartbeat and one other append
// in flight per peer.
type heldResponse struct {
	peer      raft.ServerID
	heartbeat bool
}

func (w *faultyTransport) AppendEntries(id raft.ServerID, to raft.ServerAddress, request *raft.AppendEntriesRequest, response *raft.AppendEntriesResponse) error {
	if err := w.checkReachable(to); err != nil {
		return err
	}
	err := w.InmemTransport.AppendEntries(id, to, request, response)
	w.mu.Lock()
	until, only := w.held, w.only
	w.mu.Unlock()
	if until != nil && only(id, request) {
		select {
		case w.late <- heldResponse{id, request.LeaderCommitIndex == 0}:
		default:
		}
		<-until
	}
	return err
}

func (w *faultyTransport) RequestVote(id raft.ServerID, to raft.ServerAddress, request *raft.RequestVoteRequest, response *raft.RequestVoteResponse) error {
	if err := w.checkReachable(to); err != nil {
		return err
	}
	return w.InmemTransport.RequestVote(id, to, request, response)
}

func (w *faultyTransport) checkReachable(to raft.ServerAddress) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.cut[to] {
		return errors.New("cut off")
	}
	return nil
}

func (w *faultyTransport) delayResponses(only func(raft.ServerID, *raft.AppendEntriesRequest) bool) (release func()) {
	w.mu.Lock()
	defer w.mu.Unlock()
	until := make(chan struct{})
	w.held, w.only = until, only
	return func() {
		w.mu.Lock()
		w.held = nil
		w.mu.Unlock()
		close(until)
	}
}

func (w *faultyTransport) setPartitioned(to raft.ServerAddress, cut bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.cut[to] = cut
}

func mustSucceed(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func newMember(id string) *member {
	_, transport := raft.NewInmemTransportWithTimeout(raft.ServerAddress(id), time.Second)
	return &member{
		id: raft.ServerID(id), disk: &hangingLog{InmemStore: raft.NewInmemStore()}, stable: raft.NewInmemStore(), snaps: raft.NewInmemSnapshotStore(),
		wire: &faultyTransport{InmemTransport: transport, cut: make(map[raft.ServerAddress]bool), late: make(chan heldResponse, 16)},
	}
}

// start starts the member's Raft instance. If guarded is set, it uses this package's Transport and
// Disk wrappers.
func (m *member) start(t *testing.T, guarded bool, timeout time.Duration) {
	t.Helper()
	config := raft.DefaultConfig()
	config.LocalID, config.Logger = m.id, hclog.NewNullLogger()
	config.HeartbeatTimeout, config.ElectionTimeout, config.LeaderLeaseTimeout = timeout, timeout, timeout
	config.TrailingLogs = cmp.Or(m.trailing, config.TrailingLogs)
	var transport raft.Transport = m.wire
	var logs raft.LogStore = m.disk
	if m.logs != nil {
		logs = m.logs
	}
	if guarded {
		d := guard.NewDisk()
		began := time.Now()
		m.ledger = guard.NewLedger(func() time.Duration { return time.Since(began) })
		m.transport = guard.NewTransport(m.wire, d, diskLimit, m.ledger, nil)
		transport, logs = m.transport, d.Watch(m.disk)
	}
	r, err := raft.NewRaft(config, noopFSM{}, logs, m.stable, m.snaps, transport)
	if err != nil {
		t.Fatal(err)
	}
	m.Raft = r
}

func connectMembers(members []*member) {
	for _, a := range members {
		for _, b := range members {
			if a != b {
				a.wire.Connect(raft.ServerAddress(b.id), b.wire.InmemTransport)
			}
		}
	}
}

// startCluster starts n members that are all voters.
func startCluster(t *testing.T, n int, guarded bool, timeout time.Duration) []*member {
	t.Helper()
	var members []*member
	var servers []raft.Server
	for i := range n {
		m := newMember(fmt.Sprintf("n%d", i+1))
		members = append(members, m)
		servers = append(servers, raft.Server{Suffrage: raft.Voter, ID: m.id, Address: raft.ServerAddress(m.id)})
	}
	connectMembers(members)
	for _, m := range members {
		m.start(t, guarded, timeout)
		if err := m.BootstrapCluster(raft.Configuration{Servers: servers}).Error(); err != nil {
			t.Fatal(err)
		}
	}
	return members
}

func stopMembers(t *testing.T, members []*member) {
	t.Helper()
	for _, m := range members {
		if err := m.Shutdown().Error(); err != nil {
			t.Error(err)
		}
	}
}

// waitForLeader returns a leader that is not listed in except, or nil if none appears in time.
func waitForLeader(t *testing.T, members []*member, within time.Duration, except ...*member) *member {
	t.Helper()
	deadline := time.Now().Add(within)
	pollInterval := max(time.Millisecond, within/1000)
	for time.Now().Before(deadline) {
	next:
		for _, m := range members {
			for _, other := range except {
				if m == other {
					continue next
				}
			}
			if m.State() == raft.Leader {
				return m
			}
		}
		<-time.After(pollInterval)
	}
	return nil
}

// noopFSM is a state machine that stores nothing.
type noopFSM struct{}

func (noopFSM) Apply(*raft.Log) any                 { return nil }
func (noopFSM) Snapshot() (raft.FSMSnapshot, error) { return noopFSM{}, nil }
func (noopFSM) Restore(r io.ReadCloser) error       { return r.Close() }
func (noopFSM) Persist(sink raft.SnapshotSink) error {
	return sink.Close()
}
func (noopFSM) Release() {}
