// Package fault injects faults into a cluster of real servers. Each fault is a table row with its
// requirements and a function that injects and heals it. A fault makes all its choices with the
// random source that it is given. The package handles processes, the network and disks, and does
// not depend on clients or checks.
package fault

import (
	"context"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/cairn-storage/cairn/chaos/local"
	"github.com/cairn-storage/cairn/chaos/model"
	"github.com/cairn-storage/cairn/chaos/network"
	"github.com/cairn-storage/cairn/rpc/client"
)

// World is the environment that faults are injected into.
type World struct {
	Cluster *local.Cluster // nil for an external cluster, where only the API is available
	Network *network.Network
	Disks   *Disks
	Tools   []string // names of the servers' tools that can be made to fail
	Clocks  bool     // whether each server can have its own monotonic clocks
	// Versions lists the executable that all servers start with, followed by a later version. It is
	// nil if servers never change version.
	Versions []string
	API      *client.Client
	Guest    string // name of the spare node, whose disks may be wiped; "" if none
	Volume   string // ID of the synchronous volume; "" if none
	// HasOnlyMirroredShare is set if a share has mirrors, and there is no synchronous volume.
	HasOnlyMirroredShare bool
	Log                  func(format string, args ...any)

	mu    sync.Mutex
	joins []model.Join
	wiped bool
	// rotten is the node whose damage no scrub has repaired yet. Rot runs alone, so it needs no lock.
	rotten string
}

// Needs is a set of requirements that a fault has of its environment.
type Needs uint16

// Requirements of faults. Needs.String describes each one.
const (
	NeedsAPI     Needs = 0
	NeedsServers Needs = 1 << iota
	NeedsNetwork
	NeedsDisks
	NeedsFailing
	NeedsGuest
	NeedsDelay
	NeedsNFS
	NeedsTools
	NeedsClocks
	NeedsDirectories
	NeedsVersions
	NeedsMirrors
	NeedsChecksums
	NeedsVolume
	NeedsBtrfs
)

// Fault defines one kind of fault: its requirements, its duration and how to inject it.
type Fault struct {
	Name  string
	About string
	Needs Needs
	// Least and Most are the minimum and maximum duration of the fault.
	Least, Most time.Duration
	// Inject applies the fault and returns a function that heals it. A fault that affects a single
	// server is applied to the target argument. An error means that the injection failed.
	Inject func(ctx context.Context, w *World, target *local.Server, random *rand.Rand) (Heal, error)
}

// Heal ends a fault. The caller retries it if it fails.
type Heal func(ctx context.Context) error

// Table returns all kinds of faults.
func Table() []Fault {
	return []Fault{
		{"kill", "kill -9 of a server, which is then restarted", NeedsServers, 100 * time.Millisecond, 8 * time.Second, killServer},
		{"pause", "SIGSTOP of a server for less than its lease", NeedsServers, 100 * time.Millisecond, 1500 * time.Millisecond, pauseServer},
		{"stall", "SIGSTOP of a server for longer than its lease", NeedsServers, 3 * time.Second, 8 * time.Second, pauseServer},
		{"restart", "a rolling restart of all servers", NeedsServers, 0, 0, restartAllServers},
		{"transfer", "five leadership transfers in a row", NeedsAPI, 0, 0, transferLeadership},
		{"drain", "a node is drained of its active replicas, and then undrained", NeedsAPI, time.Second, 4 * time.Second, drainNode},
		{"partition", "a server is partitioned from all others", NeedsNetwork, time.Second, 8 * time.Second, injectPartition(true, true)},
		{"mute", "packets from a server to all others are dropped", NeedsNetwork, time.Second, 8 * time.Second, injectPartition(true, false)},
		{"deaf", "packets from all others to a server are dropped", NeedsNetwork, time.Second, 8 * time.Second, injectPartition(false, true)},
		{"loss", "10 to 40 percent of the packets between a server and all others are lost", NeedsNetwork, 2 * time.Second, 8 * time.Second, injectPacketLoss},
		{"latency", "packets between a server and all others are delayed by 20 to 500 ms", NeedsDelay, 2 * time.Second, 8 * time.Second, injectLatency},
		{"full-pool", "the disk of a pool is full", NeedsDisks, time.Second, 6 * time.Second, fillDisk((*local.Server).PoolFiles)},
		{"full-log", "the disk of a raft log is full; the server is restarted if it exits", NeedsDisks, time.Second, 6 * time.Second, fillDisk(logBackingDir)},
		{"hang", "the disk of a raft log hangs", NeedsFailing, time.Second, 6 * time.Second, injectDiskFault(raftLogDisks, hangFault)},
		{"io-error", "the disk of a raft log fails writes; the server is restarted if it exits", NeedsFailing, time.Second, 6 * time.Second, injectDiskFault(raftLogDisks, ioErrorFault)},
		{"slow-disk", "the disk of a raft log takes 5 to 200 ms longer for every change", NeedsFailing, 2 * time.Second, 8 * time.Second, injectDiskFault(raftLogDisks, delayFault)},
		{"power", "kill -9 of a server, whose raft log loses unsynced data or half of the last write", NeedsFailing, 100 * time.Millisecond, 4 * time.Second, cutPower},
		{"pool-slow", "the disk of a pool takes 5 to 200 ms longer for every change", NeedsFailing, 2 * time.Second, 8 * time.Second, injectDiskFault(poolDisks, delayFault)},
		{"pool-hang", "the disk of a pool hangs", NeedsFailing, time.Second, 8 * time.Second, injectDiskFault(poolDisks, hangFault)},
		{"pool-error", "the disk of a pool fails writes", NeedsFailing | NeedsDirectories, time.Second, 8 * time.Second, injectDiskFault(poolDisks, ioErrorFault)},
		{"nfs-kill", "kill -9 of a server's Ganesha, which the server restarts", NeedsNFS, 100 * time.Millisecond, 2 * time.Second, killNFS},
		{"nfs-pause", "SIGSTOP of a server's Ganesha", NeedsNFS, 100 * time.Millisecond, 6 * time.Second, pauseNFS},
		{"tool-hang", "a storage tool of a server hangs: its btrfs or nft", NeedsTools, time.Second, 15 * time.Second, injectToolFault(makeToolHang)},
		{"tool-fail", "a storage tool of a server does nothing and fails with an unknown message", NeedsTools, time.Second, 6 * time.Second, injectToolFault(makeToolFail)},
		{"tool-die", "a storage tool of a server is killed after 1 to 30 ms, or after finishing its work", NeedsTools, time.Second, 6 * time.Second, injectToolFault(makeToolDie)},
		{"clock", "kill -9 of a server, restarted with monotonic clocks that jump up to five days ahead, or backwards", NeedsClocks, time.Second, 6 * time.Second, shiftClock},
		{"version", "a server restarts with either version; the first server keeps the earlier one, so that a downgrade stays possible", NeedsVersions, 100 * time.Millisecond, 4 * time.Second, switchServerVersion},
		{"rejoin", "a node is removed and joins again with empty disks; two machines race with one token", NeedsGuest, 0, 0, removeAndRejoin},
		{"blackout", "all servers lose power at once, or all but one, which is only killed", NeedsFailing | NeedsMirrors, 0, 0, cutAllPower},
		{Rot, "a replica of the synchronous volume gets flipped bits and zeroed, stale and misplaced blocks", NeedsMirrors | NeedsChecksums | NeedsVolume, time.Second, 4 * time.Second, injectRot},
	}
}

// IsPersistent reports whether the fault harms the cluster until it is healed, so that the
// cluster's health must show it.
func (f Fault) IsPersistent() bool {
	return slices.Contains([]string{"kill", "stall", "partition", "mute", "full-pool", "full-log", "hang", "io-error", "pool-hang", "pool-error"}, f.Name)
}

// Choose returns the named faults that this environment supports, and the reason for each one that
// it does not. If names is empty, it considers all faults except Rot, whose scrubs would hide
// replicas that differ because of another fault.
func (w *World) Choose(names []string) (chosen []Fault, cannot []string) {
	has := w.metFaultRequirements()
	for _, f := range Table() {
		if (len(names) > 0 || f.Name == Rot) && !slices.Contains(names, f.Name) {
			continue
		}
		if len(names) == 0 && f.Needs&^has&NeedsMirrors != 0 {
			continue // The fault belongs to another kind of run, so it is not missing from this one.
		}
		if missing := f.Needs &^ has; missing != 0 {
			cannot = append(cannot, f.Name+": needs "+missing.String())
			continue
		}
		chosen = append(chosen, f)
	}
	return chosen, cannot
}

// Names returns the names of all kinds of faults.
func Names() []string {
	var names []string
	for _, f := range Table() {
		names = append(names, f.Name)
	}
	return names
}

func (w *World) metFaultRequirements() Needs {
	has := NeedsAPI
	if w.Cluster != nil {
		has |= NeedsServers
	}
	if w.Network != nil {
		has |= NeedsNetwork
		if w.Network.NoLatency == nil {
			has |= NeedsDelay
		}
	}
	if w.Disks != nil {
		has |= NeedsDisks
		if len(w.Disks.logs) > 0 && len(w.Disks.pools) > 0 {
			has |= NeedsFailing
		}
		if w.Disks.hasMirrors {
			has |= NeedsMirrors
		}
	}
	if w.Cluster != nil && slices.ContainsFunc(w.Cluster.Servers(), func(s *local.Server) bool { return s.NFSHost != "" }) {
		has |= NeedsNFS
	}
	if w.Cluster != nil && slices.ContainsFunc(w.Cluster.Servers(), (*local.Server).ServesNFSFromBtrfs) {
		has |= NeedsBtrfs
	} else {
		has |= NeedsDirectories
	}
	if !w.HasOnlyMirroredShare {
		has |= NeedsVolume
	}
	if len(w.Tools) > 0 {
		has |= NeedsTools
	}
	if w.Clocks {
		has |= NeedsClocks
	}
	if w.Guest != "" {
		has |= NeedsGuest
	}
	if len(w.Versions) > 0 {
		has |= NeedsVersions
	} else {
		has |= NeedsChecksums
	}
	return has
}

func (n Needs) String() string {
	var all []string
	for _, need := range []struct {
		bit  Needs
		what string
	}{
		{NeedsServers, "server processes of its own"}, {NeedsNetwork, "network namespaces (root, iproute2, nft)"},
		{NeedsDisks, "small disks of its own (root)"}, {NeedsFailing, "a file system in user space (root, /dev/fuse)"},
		{NeedsNFS, "servers of its own that serve NFS"}, {NeedsTools, "servers of its own that serve NFS from btrfs, timeout and setpriv"},
		{NeedsClocks, "time namespaces (root)"}, {NeedsDirectories, "pools on directories (no NFS)"},
		{NeedsMirrors, "a synchronous volume on disks of its own (--protocols nbd-sync, root)"},
		{NeedsVolume, "a synchronous volume (--protocols nbd-sync)"}, {NeedsBtrfs, "an NFS share on btrfs (--protocols nfs)"},
		{NeedsChecksums, "checksums on all servers (no --earlier)"},
		{NeedsVersions, "an earlier version of the program (--earlier)"}, {NeedsGuest, "a node to spare (4 nodes or more)"}, {NeedsDelay, "network namespaces and /dev/net/tun (root)"},
	} {
		if n&need.bit != 0 {
			all = append(all, need.what)
		}
	}
	return strings.Join(all, " and ")
}

// Joins returns all join attempts and their results.
func (w *World) Joins() []model.Join {
	w.mu.Lock()
	defer w.mu.Unlock()
	return slices.Clone(w.joins)
}

// Wiped reports whether a node's disks were wiped.
func (w *World) Wiped() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.wiped
}

func (w *World) recordJoin(j model.Join) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.joins = append(w.joins, j)
}

// noopHeal is the Heal of a fault that ends as soon as it is injected.
func noopHeal(context.Context) error { return nil }
