package client

import (
	"bytes"
	"crypto/sha256"
	"encoding/pem"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/cairn-storage/cairn/rpc/internal/nodelist"
)

const (
	// learnInterval is the minimum age of the list of nodes before a call requests it again.
	learnInterval = 5 * time.Second
	// storeTimeout is how long Close waits for the cache to be written.
	storeTimeout = time.Second
)

// discovery tracks the nodes that the cluster reports. The list is only a hint: TLS verifies each
// node, so an outdated or damaged cache can at worst hide one.
type discovery struct {
	nodes *nodeSet // nil if the client's addresses are fixed
	files []string

	mu        sync.Mutex
	addresses []string // as last reported; nil until then
	learnedAt time.Time
	stored    chan struct{} // closed when the last write of the cache has ended; nil before the first
}

func newDiscovery(cfg Config, nodes *nodeSet) *discovery {
	if cfg.FixedAddresses {
		return &discovery{}
	}
	d := &discovery{nodes: nodes, files: cacheFiles(cfg)}
	for _, file := range d.files {
		// The next response replaces a file that is missing or unreadable.
		if text, err := os.ReadFile(file); err == nil {
			nodes.setLearned(validAddresses(strings.Fields(string(text))))
			break
		}
	}
	return d
}

// cacheFiles returns one path for each trusted CA. A CA identifies the cluster whatever the user and
// the addresses are, and during a rotation clients trust both the old and the new one.
func cacheFiles(cfg Config) (paths []string) {
	for block, rest := pem.Decode(cfg.CA); block != nil && cfg.CacheDir != ""; block, rest = pem.Decode(rest) {
		sum := sha256.Sum256(block.Bytes)
		paths = append(paths, filepath.Join(cfg.CacheDir, fmt.Sprintf("nodes-%x", sum[:8])))
	}
	return paths
}

func validAddresses(addresses []string) []string {
	valid := slices.DeleteFunc(slices.Clone(addresses), func(address string) bool { return checkAddress(address) != nil })
	return valid[:min(len(valid), nodelist.MaxNodes)]
}

// isDue reports whether the next call should request the list.
func (d *discovery) isDue() bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return time.Since(d.learnedAt) >= learnInterval
}

// learn replaces the list, unless the response had none.
func (d *discovery) learn(reported []string) {
	addresses := validAddresses(reported)
	if len(addresses) == 0 {
		return
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.learnedAt = time.Now(); slices.Equal(addresses, d.addresses) {
		return
	}
	if d.addresses = addresses; d.nodes == nil {
		return
	}
	d.nodes.setLearned(addresses)
	// No call waits for the cache: a relay's cache may be on the very volume that it serves.
	previous, done := d.stored, make(chan struct{})
	d.stored = done
	go func() {
		defer close(done)
		if previous != nil {
			<-previous
		}
		for _, file := range d.files {
			_ = replaceIfChanged(file, []byte(strings.Join(addresses, "\n")+"\n")) // The cache is optional.
		}
	}()
}

func (d *discovery) waitUntilStored() {
	d.mu.Lock()
	stored := d.stored
	d.mu.Unlock()
	if stored != nil {
		select {
		case <-stored:
		case <-time.After(storeTimeout):
		}
	}
}

// replaceIfChanged replaces a file atomically, so concurrent processes need no lock. It syncs the
// data, because the same power failure may have taken the configured node down.
func replaceIfChanged(path string, data []byte) error {
	if old, err := os.ReadFile(path); err == nil && bytes.Equal(old, data) {
		return nil
	}
	if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		return err
	}
	temp, err := os.CreateTemp(filepath.Dir(path), "."+filepath.Base(path)+"-*")
	if err != nil {
		return err
	}
	defer os.Remove(temp.Name())
	_, err = temp.Write(data)
	if err := errors.Join(err, temp.Sync(), temp.Close()); err != nil {
		return err
	}
	return os.Rename(temp.Name(), path)
}

// CompleteAddresses returns the addresses for a configuration file: the given ones, followed by those
// of the other nodes that earlier calls have reported. It adds none unless a given address is a
// node's own, because the client may otherwise be behind NAT or a load balancer.
func (c *Client) CompleteAddresses(addresses []string) []string {
	conn, ok := c.conn.(*clusterConn)
	if !ok {
		return addresses
	}
	conn.discovery.mu.Lock()
	defer conn.discovery.mu.Unlock()
	all := conn.discovery.addresses
	others := slices.DeleteFunc(slices.Clone(all), func(address string) bool { return slices.Contains(addresses, address) })
	if len(others) == len(all) {
		return addresses
	}
	return slices.Concat(addresses, others)
}
