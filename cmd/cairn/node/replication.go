package node

import (
	"fmt"

	"github.com/cairn-storage/cairn"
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
