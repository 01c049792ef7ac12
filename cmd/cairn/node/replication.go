package node

import (
	"fmt"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors"
	"github.com/cairn-storage/cairn/actors/replica"
	"github.com/cairn-storage/cairn/cluster"
	"github.com/cairn-storage/cairn/replication"
)

// ReplicationConfig configures how this node sends data to standbys on other nodes.
type ReplicationConfig struct {
	Rate        string `toml:"rate"`
	Compression string `toml:"compression"`
}

// minRate is the lowest allowed rate limit, slower than any real network. Below it, a standby would
// consider the stream stalled.
const minRate = 64 << 10

func (c *ReplicationConfig) validate() error {
	_, err := c.rateLimit()
	switch replication.Compression(c.Compression) {
	case "", replication.CompressNone, replication.CompressZstd:
		return wrapWithConfigKey("replication.rate", err)
	}
	return wrapWithConfigKey("replication.compression", fmt.Errorf("replication.compression %q: want %s or %s: %w", c.Compression, replication.CompressNone, replication.CompressZstd, cairn.ErrInvalid))
}

// rateLimit returns the limit in bytes per second, or 0 if there is none.
func (c *ReplicationConfig) rateLimit() (int64, error) {
	if c.Rate == "" {
		return 0, nil
	}
	rate, err := cairn.ParseSize(c.Rate)
	if err == nil && rate < minRate {
		err = fmt.Errorf("is less than %s: %w", cairn.FormatSize(minRate), cairn.ErrInvalid)
	}
	if err != nil {
		return 0, fmt.Errorf("replication.rate %q: want bytes per second, such as 100MiB: %w", c.Rate, err)
	}
	return rate, nil
}

// replicator holds this node's replication components. The client and the change notifications
// (hints) are created before the replica actor, which uses them. The server and watcher use the
// actor and are created after it.
type replicator struct {
	connections *replication.Connections
	client      *replication.Client
	hints       *replication.Hints
	server      *replication.Server
	watcher     *replication.Watcher
}

func newReplicator(member *cluster.Node) *replicator {
	connections := &replication.Connections{Dial: member.Dial}
	return &replicator{
		connections: connections, client: replication.NewClient(connections.Conn, 0), hints: new(replication.Hints),
	}
}

// initServerAndWatcher creates the server that sends snapshots to other nodes and the watcher that
// receives their change notifications.
func (r *replicator) initServerAndWatcher(config Config, member *cluster.Node, actor *replica.Actor, wake func(actors.Key)) {
	self := member.Identity().Node
	rate, _ := config.Replication.rateLimit() // Validated when the configuration was read.
	r.server = replication.NewServer(replication.ServerConfig{
		Self: self, Viewer: member, Source: actor, Hints: r.hints, Caller: cluster.Caller, Driller: newFailoverDrillRunner(config, member, actor, r, wake),
		Mirrors: actor.MirrorStatus, MeasurePool: actor.MeasurePool, Rate: rate, Compression: replication.Compression(config.Replication.Compression),
	})
	r.watcher = &replication.Watcher{
		Self: self, State: member.Machine(), Conn: r.connections.Conn,
		Wake: func(id cairn.ReplicaID) { wake(actors.Key{Kind: cairn.KindReplica, ID: string(id)}) },
	}
}
