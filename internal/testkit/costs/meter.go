package costs

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

// A host's request may write ProbeSize bytes at ProbeOffset of a volume. The meter ignores that block.
const ProbeOffset, ProbeSize = 257 * ProbeSize, 4096

// A Meter counts what servers do in their pools, which are directories named "pool", or LVM
// volume groups.
type Meter struct {
	socket    *net.UnixConn
	yieldTime time.Duration

	mu       sync.Mutex
	cost     Cost
	read     map[string]int64 // DataRead of each node
	lastWork time.Time
	err      error
	probe    func() error // sends one request of a host; may be nil
	request  *request     // the request in progress, or nil
	recent   Counts       // work since the last request has ended
}

type request struct {
	ctx     context.Context // is done when the request has ended
	yield   <-chan struct{} // is closed when other work may continue; may be nil
	yieldAt float64         // weight of the recent work at which it is next suspended
}

// Listen creates a meter, and its socket for Exec. The meter suspends other work for up to
// yieldTime, so that a host's request can finish.
func Listen(socket string, yieldTime time.Duration) (*Meter, error) {
	conn, err := net.ListenUnixgram("unixgram", &net.UnixAddr{Name: socket})
	if err != nil {
		return nil, fmt.Errorf("meter: %w", err)
	}
	m := &Meter{socket: conn, yieldTime: yieldTime, read: map[string]int64{}}
	go func() {
		for {
			listener, err := m.accept()
			if err != nil {
				m.fail(err)
				return
			}
			go func() { m.fail(errors.Join(m.serve(listener), unix.Close(listener))) }()
		}
	}()
	return m, nil
}

// Close closes the socket. The meter serves running processes until they exit.
func (m *Meter) Close() error { return m.socket.Close() }

func (m *Meter) fail(err error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.err = errors.Join(m.err, err)
}

func (m *Meter) serve(listener int) error {
	var suspended sync.WaitGroup
	defer suspended.Wait()
	for {
		n, err := receive(listener)
		if n == nil || err != nil {
			return err
		}
		if yield := m.record(classify(n)); yield != nil && !mayServeProbe(n) {
			suspended.Go(func() { <-yield; resume(listener, n) })
		} else {
			resume(listener, n)
		}
	}
}

// mayServeProbe reports whether the host's write can be waiting for a call: one that appends it to a
// write log, extends the log, or stamps the regions of a new era. Suspending each of those calls
// would double the work that passes the request.
func mayServeProbe(n *notification) bool {
	const maxRecord, minExtension = 3 * ProbeSize, 120 << 10
	_, path, _ := locateFile(fmt.Sprintf("/proc/%d/fd/%d", n.thread, n.args[0]))
	isWrite, length := n.call == unix.SYS_PWRITE64, n.args[2]
	switch {
	case strings.Contains(path, "mirror-log-"):
		return isWrite && (length <= maxRecord || length >= minExtension)
	case strings.HasPrefix(path, "mirror-") && !strings.HasPrefix(path, "mirror-sums-"):
		return isWrite && length <= maxRecord || n.call == unix.SYS_FDATASYNC
	}
	return false
}

// locateFile splits the name of an open file into a part that identifies its node, and its path in
// the pool. The name of a volume group must have no hyphen.
func locateFile(link string) (node, path string, isInPool bool) {
	path, _ = os.Readlink(link) // If the link is missing, the call fails too.
	if number, isMapped := strings.CutPrefix(path, "/dev/dm-"); isMapped {
		name, _ := os.ReadFile("/sys/block/dm-" + number + "/dm/name")
		return strings.Cut(string(name), "-")
	}
	return strings.Cut(path+"/", "/pool/")
}

// isRunBySamba reports whether a process descends from smbd. That runs scripts for each connection,
// so their number depends on how often a waiting host retries.
func isRunBySamba(process uint32) bool {
	for process > 1 {
		stat, _ := os.ReadFile(fmt.Sprintf("/proc/%d/stat", process))
		name, rest, _ := strings.Cut(string(stat), ") ")
		if strings.Contains(name, "(smbd") {
			return true
		}
		if _, err := fmt.Sscan(rest, new(string), &process); err != nil { // It has exited.
			break
		}
	}
	return false
}

// classify returns the work of a call, and the node whose pool it uses.
func classify(n *notification) (work Counts, node string) {
	if n.call == unix.SYS_EXECVE {
		// These two renew leases and check addresses, so their number depends on time.
		if name := programOf(n); name != "nft" && name != "ip" && !isRunBySamba(n.thread) {
			work[ToolRuns] = 1
		}
		return work, ""
	}
	link := fmt.Sprintf("/proc/%d/fd/%d", n.thread, n.args[0])
	node, path, isInPool := locateFile(link)
	isMap := strings.Contains(path, ".map")
	read, written := DataRead, DataWritten
	switch {
	case !isInPool, path == ".cairn-pool/", isMap && n.call == unix.SYS_PREAD64:
		return work, "" // Nodes check their disks and measure their snapshots periodically.
	case strings.Contains(path, "/staging/") && strings.HasSuffix(path, ".copy/"):
		return work, "" // The copy of a map gets the map's writes, and its syncs depend on time.
	case isMap, strings.Contains(path, "mirror-"):
		read, written = Metadata, Metadata
	case n.args[2] == ProbeSize && n.args[3] == ProbeOffset:
		return work, ""
	}
	switch n.call {
	case unix.SYS_PREAD64:
		work[read] = int64(n.args[2])
	case unix.SYS_PWRITE64:
		work[written] = int64(n.args[2])
	case unix.SYS_COPY_FILE_RANGE:
		if info, err := os.Stat(link); err == nil {
			work[read] = min(int64(n.args[4]), info.Size())
			work[written] += work[read]
		}
	default:
		work[Syncs] = 1
	}
	return work, node
}

// record counts a call, and may return a channel for which the call must wait.
//
// Work starts the host's requests, so their number does not depend on time. On a busy machine, much
// work could pass a request that does not wait for it. So work yields each time that it has doubled.
func (m *Meter) record(work Counts, node string) <-chan struct{} {
	if work == (Counts{}) {
		return nil
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if work[ToolRuns] == 0 {
		m.lastWork = time.Now()
	}
	m.cost.Total.add(work)
	m.recent.add(work)
	m.read[node] += work[DataRead]
	m.cost.MaxRead = max(m.cost.MaxRead, m.read[node])
	if m.request == nil && m.probe != nil && m.recent.weight() > 0.1 {
		m.startRequest()
	}
	r := m.request
	if r == nil {
		return nil
	}
	if weight := m.recent.weight(); weight > r.yieldAt {
		ctx, cancel := context.WithCancel(r.ctx)
		time.AfterFunc(m.yieldTime, cancel)
		r.yield, r.yieldAt = ctx.Done(), 2*weight
	}
	select {
	case <-r.yield:
		r.yield = nil
	default:
	}
	return r.yield
}

func (m *Meter) startRequest() {
	ctx, cancel := context.WithCancel(context.Background())
	probe := m.probe
	m.request = &request{ctx: ctx, yieldAt: 0.25}
	go func() {
		defer cancel()
		m.fail(probe())
		m.mu.Lock()
		defer m.mu.Unlock()
		for c, n := range m.recent {
			m.cost.Waiting[c] = max(m.cost.Waiting[c], n)
		}
		m.request, m.recent = nil, Counts{}
	}()
}

// IsIdle reports whether no host waits, and the pools have been unused for some time.
func (m *Meter) IsIdle(d time.Duration) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.request == nil && time.Since(m.lastWork) > d
}

// Measure returns the cost of an operation. Meanwhile it calls probe repeatedly, unless that is nil.
// Each call must complete one request of a host.
func (m *Meter) Measure(operation func(), probe func() error) (Cost, error) {
	m.mu.Lock()
	m.cost, m.recent, m.probe, m.lastWork = Cost{}, Counts{}, probe, time.Now()
	clear(m.read)
	m.mu.Unlock()
	operation()
	m.mu.Lock()
	last := m.request
	m.probe = nil
	m.mu.Unlock()
	if last != nil {
		<-last.ctx.Done()
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.cost, m.err
}
