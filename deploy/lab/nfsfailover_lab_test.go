//go:build lab

package lab_test

import (
	"context"
	"encoding/json"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/cairn-storage/cairn/chaos/local"
	"github.com/cairn-storage/cairn/deploy/lab/netlab"
	"github.com/cairn-storage/cairn/drivers/tool"
)

// TestLabNFSFailover takes the kernel's NFS client through two failovers, with a hard mount of a
// share's service address. Each server is real and runs on a node with a zpool and the kernel's NFS
// server. First the test kills the server of the active replica. Unlike after a machine failure,
// the kernel keeps serving, so the packet filter and the expiry of the address must fence it. Then
// the test partitions the active node from all others while everything on it keeps running, and
// heals the partition. Throughout, a client on the old node's side of the partition tries to write
// to that node's own address.
//
// fio runs through both failovers on files that it opened earlier, and must see no error, such as a
// stale handle or EIO. A standby has only the data of its last sync point, so the test can expect
// the following:
//
//   - "settled" is in a sync point before the first failover and is only read. Every block must
//     match its checksum at all times.
//   - "rewritten" is also in that sync point, and is then overwritten continuously at random
//     offsets. A failover may lose acknowledged writes, so a block need not be the newest version.
//     It must be a complete block that was written at that offset. Therefore fio writes without
//     verifying, and a final run accepts any block with a valid checksum and offset.
//   - Files written after a failover are verified immediately and again at the end. "after-kill" is
//     in a sync point before the second failover, and no failover follows "after-partition".
//
// A second mount uses the share's name, and keeps a file open through both failovers.
func TestLabNFSFailover(t *testing.T) {
	s := newNFSFailover(t)
	s.writeAndVerify("settled", "rewritten")
	writeByName := s.openByName()
	s.waitForStandbySyncAfter(time.Now())
	load := s.startLoad()

	active := s.activeServer()
	stale := s.startStaleWriter(active)
	start := time.Now()
	mustSucceed(t, active.Kill())
	s.waitForTakeover(active, load, "kill -9", start)
	stale.takeoverAt = time.Now()
	s.writeAndVerify("after-kill")
	writeByName("after-kill")
	writtenAt := time.Now()
	s.waitForOldNodeWriteAttempt(stale, active)
	if table := s.nodeForServer(active).Must("exportfs", "-s"); !strings.Contains(table, strings.TrimPrefix(s.source, ":")) {
		t.Errorf("the kernel of %s stopped serving, so the fence was not tested:\n%s", active.Name, table)
	}
	mustSucceed(t, active.Start())
	s.verifyOldNodeWasFenced(active, stale)
	// Wait until there is a standby again and it has the files written so far.
	s.waitForStandbySyncAfter(writtenAt)

	active = s.activeServer()
	stale = s.startStaleWriter(active)
	start = time.Now()
	s.net.Isolate(s.nodeForServer(active))
	s.waitForTakeover(active, load, "partition", start)
	stale.takeoverAt = time.Now()
	s.writeAndVerify("after-partition")
	writeByName("after-partition")
	s.waitForOldNodeWriteAttempt(stale, active)
	s.net.Heal()
	s.verifyOldNodeWasFenced(active, stale)

	load.stopAndVerify()
	for _, file := range []string{"settled", "rewritten", "after-kill", "after-partition"} {
		s.runFio(fioJobArgs(s.dir, file, "--rw=read"))
	}
	s.logPhase("all files are verified")
}

// nfsFailover is a test fixture: an NFS share with automatic failover among three nodes, and a
// client that mounts its service address.
type nfsFailover struct {
	*lan
	source string // export path: the part of the NFS mount source after the server's address
	dir    string // mount point on the client
}

func newNFSFailover(t *testing.T) *nfsFailover {
	s := &nfsFailover{lan: newLAN(t, "docs")}
	s.makePrivateMounts("/etc/exports.d", "/srv/cairn")
	s.createNetwork()
	for _, node := range s.net.Nodes[:serverCount] {
		startNFSServer(node)
	}
	s.logPhase("nodes")
	s.startCluster(func(string) string { return "[nfs]\nserver = \"kernel\"\n" })
	s.runCLI("type", "create", "safe", "--spec", "replication_type=dr", "--spec", "failover=auto")
	var created struct{ ID string }
	text := s.runCLI("share", "create", "docs", "--size", "64MiB", "--proto", "nfs", "--type", "safe", "--replicas", "2",
		"--service-address", serviceAddress+"/24", "-o", "json")
	mustSucceed(t, json.Unmarshal([]byte(text), &created))
	s.source = ":/srv/cairn/" + created.ID
	s.runCLI("access", "allow", "docs", "ip", "10.77.0.0/24", "rw")
	s.logPhase("share")
	s.dir = s.mountShare(s.clientNode(), serviceAddress, "vers=4.2,hard,timeo=50")
	return s
}

func (s *nfsFailover) clientNode() *netlab.Node { return s.net.Nodes[serverCount] }

// openByName mounts the share by its name and opens a file. The returned function writes to that
// file, and reads the text back through the mount by ID.
func (s *nfsFailover) openByName() (write func(text string)) {
	s.Helper()
	byName := &nfsFailover{lan: s.lan, source: ":/srv/cairn/docs"}
	dir := byName.mountShare(s.clientNode(), serviceAddress, "vers=4.2,hard,timeo=50")
	file, err := os.OpenFile(filepath.Join(dir, "named"), os.O_WRONLY|os.O_CREATE|os.O_SYNC, 0o644)
	mustSucceed(s.T, err)
	s.Cleanup(func() { mustSucceed(s.T, file.Close()) })
	return func(text string) {
		s.Helper()
		_, err := file.WriteAt([]byte(text), 0)
		mustSucceed(s.T, err)
		if got := readFile(s.T, filepath.Join(s.dir, "named")); got != text {
			s.Errorf("the mount by ID has %q; want %q, which was written by name", got, text)
		}
	}
}

// waitForTakeover waits until another node serves the client's load.
func (s *nfsFailover) waitForTakeover(old *local.Server, load *nfsLoad, fault string, start time.Time) {
	s.Helper()
	s.waitForFailover(old)
	s.logPhase("another node is active")
	load.waitForProgress()
	s.logPhase("the load has resumed")
	s.Logf("%s of the active replica's node to the next read and write by the service address: %s", fault, time.Since(start).Round(time.Millisecond))
}

// waitForOldNodeWriteAttempt checks that the formerly active node is reachable, and waits until the
// client has tried another write to it.
func (s *nfsFailover) waitForOldNodeWriteAttempt(stale *staleWriter, old *local.Server) {
	s.Helper()
	runCommand(s.T, "ping", "-n", "-q", "-c", "1", "-w", "30", old.Host)
	stale.waitForAttempts(1)
}

// verifyOldNodeWasFenced checks that the formerly active node acknowledged no write too late. A
// write is too late if it started after the new active node's first acknowledgement. The check
// first waits until the old node has withdrawn the share and removed its packet filter fence.
func (s *nfsFailover) verifyOldNodeWasFenced(old *local.Server, stale *staleWriter) {
	s.Helper()
	mustSucceed(s.T, s.cluster.AwaitUp(s.Context(), old))
	mustSucceed(s.T, local.Await(s.Context(), "the removal of the fence on "+old.Name, func(ctx context.Context) (bool, error) {
		tables, err := s.nodeForServer(old).Run(ctx, tool.Cmd{Name: "nft", Args: []string{"list", "tables"}})
		return err == nil && !strings.Contains(string(tables.Stdout), "cairn_nfs"), err
	}))
	if left := s.nodeForServer(old).Must("sh", "-c", "exportfs -s; ls /srv/cairn"); strings.Contains(left, "docs") {
		s.Errorf("the share's name is left on %s:\n%s", old.Name, left)
	}
	stale.waitForAttempts(1)
	if late := stale.stopWriting(); late.After(stale.takeoverAt) {
		s.Errorf("%s acknowledged a write that began %s after another server had acknowledged one", old.Name, late.Sub(stale.takeoverAt))
	}
	if s.activeServer() == old {
		s.Errorf("the share is at %s again", old.Name)
	}
	s.logPhase(old.Name + " is back and does not export the share")
}
