package node

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cluster"
	"github.com/cairn-storage/cairn/cluster/pools"
	"github.com/cairn-storage/cairn/cmd/cairn/internal/newpool"
	"github.com/cairn-storage/cairn/drivers/pooldir"
)

// ErrOwnCluster means that a machine cannot join a cluster, because it has created another one.
var ErrOwnCluster = fmt.Errorf("this machine has created a cluster of its own: %w", cairn.ErrExists)

// UndoInit makes the stopped first node of an unused cluster a machine without one. It returns the
// directory to which it has moved the contents of the data directory, except for configPath. It calls
// confirmed with the administrator's configuration after the checks.
//
// The identity moves last, so that an interrupted call can be repeated.
func UndoInit(config Config, configPath string, confirmed func(admin []byte) error) (saved string, err error) {
	id, err := cluster.DescribeIdentity(config.DataDir)
	if err != nil {
		return "", err
	}
	if id.Founder == nil {
		return "", fmt.Errorf("node %s: has not created cluster %s; to leave it, see: cairn node leave --help: %w", id.Name, id.Cluster.Name, cairn.ErrPrecondition)
	}
	if config, err = config.WithAddedPools(); err != nil {
		return "", err
	}
	config = config.withFirstPool() // It retains its tag after cairn pool remove.
	dirs, err := findUnusedPools(config, id.Node)
	if err != nil {
		return "", err
	}
	hasState := false
	if _, err := os.Lstat(filepath.Join(config.DataDir, "raft")); !errors.Is(err, fs.ErrNotExist) {
		state, err := OpenRecovery(config) // Its lock keeps the server from starting.
		if err != nil {
			return "", err
		}
		defer state.Close()
		if err := checkClusterUnused(state, id); err != nil {
			return "", err
		}
		hasState = state.View().Cluster() != nil
	}
	if !hasState && mayHaveRun(config.DataDir) {
		return "", fmt.Errorf("cluster %s: its server has run, but its state in %s is missing, so it may have other nodes and nothing was undone; if it has none, move the data directory away and empty the pools: %w",
			id.Cluster.Name, filepath.Join(config.DataDir, "raft"), cairn.ErrPrecondition)
	}
	if admin, err := AdminConfig(config); err == nil { // The operator may have deleted it.
		if err := confirmed(admin); err != nil {
			return "", err
		}
	}
	for _, dir := range dirs {
		if err := pools.Release(dir); err != nil {
			return "", err
		}
	}
	keep := []string{configPath}
	for _, pool := range config.Pools {
		keep = append(keep, pool.Path)
	}
	saved = filepath.Join(config.DataDir, undonePrefix+string(id.Cluster.ID))
	return saved, moveDataDir(config.DataDir, saved, keep)
}

const undonePrefix = "undone-"

// hasRunFile shows that a server has opened the Raft directory. It sorts before "raft", so an
// interrupted UndoInit does not leave it without that directory.
const hasRunFile = "has-run"

// mayHaveRun also checks for the usage history, because release 0.4.0 has no hasRunFile.
func mayHaveRun(dataDir string) bool {
	return slices.ContainsFunc([]string{hasRunFile, historyFile}, func(name string) bool {
		_, err := os.Lstat(filepath.Join(dataDir, name))
		return !errors.Is(err, fs.ErrNotExist)
	})
}

// recordRun only warns of a failure, because the node must start on a full disk.
func (n *Node) recordRun() {
	if err := os.WriteFile(filepath.Join(n.config.DataDir, hasRunFile), nil, 0o600); err != nil {
		n.logger.Warn("cannot record that the server has run", "error", err)
	}
}

// findUnusedPools returns the directories that have the node's ownership tag, or an error if one of its
// pools may have data.
func findUnusedPools(config Config, node cairn.NodeID) (dirs []string, _ error) {
	for _, pool := range config.Pools {
		if pool.Path == "" {
			if used, _, err := PoolUsed(config.DataDir, pool.Name); err != nil || used {
				return nil, errors.Join(err, fmt.Errorf("pool %s: a %s pool cannot be released; remove it from the node, and create its storage again: %w", pool.Name, pool.Driver, cairn.ErrPrecondition))
			}
			continue
		}
		switch replicas, err := pooldir.Candidates(pool.Path, cairn.MakePoolID(node, pool.Name)); {
		case errors.Is(err, pooldir.ErrNoMark): // Nothing is released. The cluster's state knows its shares.
		case err != nil && !errors.Is(err, fs.ErrNotExist):
			return nil, fmt.Errorf("pool %s: %w", pool.Name, err)
		case len(replicas) > 0:
			return nil, fmt.Errorf("pool %s: has data in %s, so nothing was undone: %w", pool.Name, pool.Path, cairn.ErrPrecondition)
		default:
			dirs = append(dirs, pool.Path)
		}
	}
	return dirs, nil
}

func checkClusterUnused(state *cluster.Recovery, id *cluster.Identity) error {
	reject := func(what any) error {
		return fmt.Errorf("cluster %s: has %v, so nothing was undone: %w", id.Cluster.Name, what, cairn.ErrPrecondition)
	}
	v := state.View()
	for node := range v.Nodes() {
		if node.ID != id.Node {
			return reject(node.Ref())
		}
	}
	for replica := range v.ReplicasOn(id.Node) {
		return reject(v.Share(replica.Share).Ref())
	}
	return nil
}

// moveDataDir moves the entries of dataDir into saved, except those that contain a path of keep.
func moveDataDir(dataDir, saved string, keep []string) error {
	entries, err := os.ReadDir(dataDir)
	if err == nil {
		err = os.MkdirAll(saved, 0o700)
	}
	move := func(name string) {
		if err == nil {
			err = pooldir.Rename(filepath.Join(dataDir, name), filepath.Join(saved, name))
		}
	}
	for _, entry := range entries {
		name := entry.Name()
		isKept := slices.ContainsFunc(keep, func(path string) bool { return newpool.Overlaps(filepath.Join(dataDir, name), path) })
		if !isKept && name != "identity" && name != "lost+found" && !strings.HasPrefix(name, undonePrefix) {
			move(name)
		}
	}
	move("identity")
	return err
}
