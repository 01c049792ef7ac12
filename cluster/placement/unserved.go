package placement

import (
	"cmp"
	"fmt"
	"strings"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

// The values of the argument "obstacle" of a cause, by which clients choose their advice.
const (
	obstacleDisabled   = "disabled"
	obstacleNotStarted = "not_started"
	obstacleSize       = "size_not_enforced"
)

// unservedPrefix starts the note of a pool that does not serve the protocol directly, and
// volumesOnlyPrefix replaces it if the pool serves shares on volumes. Both take the protocol.
const (
	unservedPrefix    = "serves nothing over %s: "
	volumesOnlyPrefix = "serves shares on volumes, but no plain directories, over %s: "
)

// AddVolumeShares records that the pool serves shares on its volumes over the protocol, and corrects
// a note that denies it.
func AddVolumeShares(pool *cairn.Pool, protocol cairn.Protocol) {
	pool.Capabilities = append(pool.Capabilities, protocol.VolumeCapability())
	for i, note := range pool.Notes {
		if why, ok := strings.CutPrefix(note, fmt.Sprintf(unservedPrefix, protocol)); ok {
			pool.Notes[i] = fmt.Sprintf(volumesOnlyPrefix, protocol) + why
		}
	}
}

// explainUnserved returns why no pool serves the protocol, directly or on a volume. A node that runs
// the protocol's server explains in the notes of each pool that it does not serve.
func explainUnserved(v *fsm.View, protocol cairn.Protocol, isOnVolume bool) (reason, obstacle string) {
	prefix := fmt.Sprintf(unservedPrefix, protocol)
	if isOnVolume {
		prefix = fmt.Sprintf("no synchronous shares over %s: ", protocol)
	}
	isSetForCluster, hasServer := v.Setting(string(protocol)) != nil, false
	for pool := range v.Pools() {
		node := nodeName(Candidate{Node: v.Node(pool.Node), Pool: pool})
		hasServer = hasServer || fsm.CanServe(pool, &cairn.ShareType{}, protocol)
		for _, note := range pool.Notes {
			why, ok := strings.CutPrefix(note, prefix)
			if !ok && !isOnVolume {
				why, ok = strings.CutPrefix(note, fmt.Sprintf(volumesOnlyPrefix, protocol))
			}
			hasServer = hasServer || strings.Contains(note, fmt.Sprintf(" over %s: ", protocol))
			switch {
			case !ok:
			case !strings.Contains(why, ".ignore_size"):
				reason = cmp.Or(reason, fmt.Sprintf("pool %s/%s: %s", node, pool.Name, why))
			case isSetForCluster:
				return fmt.Sprintf("pool %s/%s cannot enforce the size of a share; use a file system with quotas, or accept that a share can fill its pool", node, pool.Name), obstacleSize
			default: // The node's own section wins over a setting of the cluster.
				return fmt.Sprintf("pool %s/%s cannot enforce the size of a share; use a file system with quotas, or have an administrator set ignore_size = true in the section [%s] of node %[1]s and restart it",
					node, pool.Name, protocol), ""
			}
		}
	}
	switch {
	case reason != "":
		return reason, ""
	case hasServer:
		return "the pools of its nodes cannot store replicated volumes", ""
	case isSetForCluster:
		return fmt.Sprintf("%s is enabled, but no node with a pool has started its server", protocol), obstacleNotStarted
	}
	return fmt.Sprintf("%s is not enabled", protocol), obstacleDisabled
}

// notServedError explains the rejection of a request by the reason that no pool serves the protocol.
func notServedError(v *fsm.View, protocol cairn.Protocol, isOnVolume bool, what string, err error) error {
	reason, obstacle := explainUnserved(v, protocol, isOnVolume)
	return cairn.CauseNotServed.Wrap(fmt.Errorf("%s (%s): %w", what, reason, err), protocol, obstacle)
}
