package connections

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"net/netip"
	"os"
	"slices"
	"sync"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/record"
	peerv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/peer/v1"
)

// This file copies a node's list to its peers and to its disk.

const (
	// repeatInterval is how often an unchanged list is sent, for peers that have restarted.
	repeatInterval = 2 * time.Second
	publishTimeout = 5 * time.Second
	saveInterval   = 2 * time.Second
)

type peerList struct {
	run         uint64
	connections []Connection
	receivedAt  time.Time
}

// Receive stores a peer's list. It adopts the last list of the peer's previous process, because the new
// one may not know those connections.
func (t *Tracker) Receive(request *peerv1.PublishConnectionsRequest) error {
	node, list := cairn.NodeID(request.GetNode()), peerList{run: request.GetRun(), receivedAt: time.Now()}
	for _, c := range request.GetConnections() {
		local, localErr := netip.ParseAddrPort(c.GetLocal())
		remote, remoteErr := netip.ParseAddrPort(c.GetRemote())
		if err := cmp.Or(localErr, remoteErr); err != nil {
			return fmt.Errorf("connection: %w: %w", err, cairn.ErrInvalid)
		}
		list.connections = append(list.connections, Connection{cairn.ShareServerID(c.GetShareServer()), local, remote})
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if old := t.lists[node]; old.run != list.run {
		t.add(old.connections...)
	}
	t.lists[node] = list
	return nil
}

func (t *Tracker) list() ([]Connection, uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	return slices.Collect(maps.Keys(t.own)), t.version
}

type publisher struct {
	*Tracker
	peers   map[cairn.NodeID]*delivery
	running sync.WaitGroup
}

// delivery is the last call to a peer. A peer has one at a time, so a silent one delays no other.
type delivery struct {
	version     uint64
	startedAt   time.Time
	previousErr error
	done        chan struct{}
	err         error // valid once done is closed
}

// publish starts the calls that are due, and returns an error of those that have ended.
func (p *publisher) publish(ctx context.Context) (failure error) {
	connections, version := p.list()
	request := sync.OnceValue(func() *peerv1.PublishConnectionsRequest {
		r := &peerv1.PublishConnectionsRequest{Node: string(p.config.Node), Run: p.run}
		for _, c := range connections {
			r.Connections = append(r.Connections, &peerv1.Connection{ShareServer: string(c.ShareServer), Local: c.Local.String(), Remote: c.Remote.String()})
		}
		return r
	})
	for _, peer := range p.config.Peers() {
		isDue, err := p.peers[peer].check(version, len(connections) > 0)
		if len(connections) > 0 {
			failure = cmp.Or(failure, err)
		}
		if !isDue {
			continue
		}
		d := &delivery{version: version, startedAt: time.Now(), previousErr: err, done: make(chan struct{})}
		p.peers[peer] = d
		p.running.Go(func() {
			defer close(d.done)
			ctx, cancel := context.WithTimeout(ctx, publishTimeout)
			defer cancel()
			d.err = p.config.Publish(ctx, peer, request())
		})
	}
	return failure
}

// check reports whether the peer needs another call, and the error of the last one. d may be nil.
func (d *delivery) check(version uint64, needsRepeats bool) (isDue bool, _ error) {
	if d == nil {
		return true, nil
	}
	select {
	case <-d.done:
		return d.version != version || (needsRepeats || d.err != nil) && time.Since(d.startedAt) >= repeatInterval, d.err
	default:
		return false, d.previousErr
	}
}

// maintainFile loads the list of the previous process, and then saves each change.
func (t *Tracker) maintainFile(ctx context.Context) {
	err := t.load()
	for saved := uint64(0); ; {
		t.config.Record("file", err)
		select {
		case <-time.After(saveInterval):
		case <-ctx.Done():
			return
		}
		if connections, version := t.list(); version != saved || err != nil {
			saved, err = version, t.save(connections)
		}
	}
}

func (t *Tracker) save(connections []Connection) error {
	text, err := json.Marshal(connections)
	if err != nil {
		return err
	}
	return record.WriteFile(t.config.File, text, 0o600)
}

func (t *Tracker) load() error {
	text, err := os.ReadFile(t.config.File)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	} else if err != nil {
		return err
	}
	var connections []Connection
	if err := json.Unmarshal(text, &connections); err != nil {
		return fmt.Errorf("%s: %w", t.config.File, err)
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.add(connections...)
	return nil
}
