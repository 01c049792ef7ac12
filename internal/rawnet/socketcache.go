package rawnet

import (
	"os"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

// maxCacheAge bounds the delay of a change that no counter shows, such as a close by the other end.
const maxCacheAge = 5 * time.Second

// SocketCache saves the listings of one network namespace in which no connection has opened or ended.
// A listing makes the kernel walk a table that grows with the machine's memory, even if it is empty.
type SocketCache struct {
	sockets  []Socket
	counters string
	listedAt time.Time
}

// List is like ListSockets. The caller must not modify the result.
func (c *SocketCache) List() ([]Socket, error) {
	// The counters come first, so that a change during the listing causes another one.
	counters := readConnectionCounters()
	if counters != "" && counters == c.counters && time.Since(c.listedAt) < maxCacheAge && !slices.ContainsFunc(c.sockets, Socket.isInHandshake) {
		return c.sockets, nil
	}
	sockets, err := ListSockets()
	if err == nil {
		*c = SocketCache{sockets, counters, time.Now()}
	}
	return sockets, err
}

// isInHandshake reports whether IsOpenAtPeer is about to change, possibly without a counter.
func (s Socket) isInHandshake() bool {
	return s.state == unix.BPF_TCP_SYN_RECV || s.state == unix.BPF_TCP_FIN_WAIT1
}

// readConnectionCounters returns the counters of TCP over both IP versions, or "" if they are unknown.
func readConnectionCounters() (counters string) {
	text, err := os.ReadFile("/proc/thread-self/net/snmp")
	rows := strings.Split(string(text), "\nTcp:")
	if err != nil || len(rows) != 3 {
		return ""
	}
	names, values := strings.Fields(rows[1]), strings.Fields(rows[2])
	for _, name := range []string{"ActiveOpens", "PassiveOpens", "EstabResets", "CurrEstab"} {
		i := slices.Index(names, name)
		if i < 0 || i >= len(values) {
			return ""
		}
		counters += values[i] + " "
	}
	return counters
}
