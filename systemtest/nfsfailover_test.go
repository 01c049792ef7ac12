package systemtest

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/cairn-storage/cairn/chaos/local"
	wires "github.com/cairn-storage/cairn/chaos/network"
	"github.com/cairn-storage/cairn/chaos/nfs"
	"github.com/cairn-storage/cairn/drivers/tool"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// Network layout for the failover tests. The client and the servers share a bridge, and server
// addresses start at wires.Base+1.
const (
	bridgeBits     = "/24"
	clientName     = "client"
	clientAddress  = "10.77.0.100"
	serviceAddress = "10.77.0.200"
)

// attemptTimeout limits one request to a server. Without it, an NFS client would wait forever for a
// response.
const attemptTimeout = 5 * time.Second

// TestNFSFailover fails over an NFS share while the client knows only the share's service address.
// Each server has its own Ganesha, packet filter and addresses. First the test kills the active
// replica's server, and starts an orphaned NFS server in place of the Ganesha that died with it.
// Then it stops the active server for longer than its lease while its Ganesha keeps running. Once
// the new node serves the share, no client may reach the old node.
func TestNFSFailover(t *testing.T) {
	t.Parallel()
	if os.Geteuid() != 0 {
		t.Skip("creates network namespaces and runs NFS servers: run as root")
	}
	for _, program := range []string{"ip", "nft", "mkfs.btrfs", "btrfs", "ganesha.nfsd", "nfs-cat", "nfs-cp"} {
		if _, err := exec.LookPath(program); err != nil {
			t.Skipf("needs %s: apt-get install btrfs-progs iproute2 nftables nfs-ganesha nfs-ganesha-vfs libnfs-utils", program)
		}
	}
	withCustomNetwork(t, func(t *testing.T) (*wires.Network, error) { return createBridge(t, 3) }, func(t *testing.T, n *networkCluster) {
		s := startNFSFailoverFixture(t, n, "")
		s.testFailoverDrill()
		s.testForeignGaneshaIsBlocked()
		s.testKillActiveServer()
		s.testSuspendActiveServer()
	})
}

// createBridge connects n servers and a client to a bridge in the current network namespace.
func createBridge(t *testing.T, n int) (*wires.Network, error) {
	t.Helper()
	created, err := wires.Prepare(t.Context())
	if err != nil {
		return nil, err
	}
	commands := [][]string{
		{"ip", "link", "add", "bridge", "type", "bridge"},
		{"ip", "addr", "add", wires.Gate + bridgeBits, "dev", "bridge"},
		{"ip", "link", "set", "bridge", "up"},
	}
	port := func(name, address string) {
		in := []string{"ip", "-n", name}
		commands = append(commands,
			[]string{"ip", "netns", "add", name},
			[]string{"ip", "link", "add", "to-" + name, "type", "veth", "peer", "name", "out", "netns", name},
			[]string{"ip", "link", "set", "to-" + name, "master", "bridge", "up"},
			append(in, "link", "set", "lo", "up"),
			append(in, "addr", "add", address+bridgeBits, "dev", "out"),
			append(in, "link", "set", "out", "up"))
	}
	for i := 1; i <= n; i++ {
		port(fmt.Sprintf("n%d", i), wires.Address(i))
	}
	port(clientName, clientAddress)
	return created, created.RunCommands(t.Context(), commands)
}

// nfsFailoverFixture is an NFS share with automatic failover, together with the numbered files
// (records) that its client wrote.
type nfsFailoverFixture struct {
	*replicatedShare
	id      string
	records []string // file name of each record, indexed by record number
}

func startNFSFailoverFixture(t *testing.T, n *networkCluster, extraConfig string) *nfsFailoverFixture {
	t.Helper()
	n.startServersWithGanesha(3, extraConfig)
	n.mustRun(nil, "type", "create", "safe", "--spec", "replication_type=dr", "--spec", "failover=auto", "--spec", "cairn:replication_interval=300ms")
	var created cairnv1.Share
	n.mustRun(&created, "share", "create", "docs", "--size", "64MiB", "--proto", "nfs", "--type", "safe", "--replicas", "2", "--service-address", serviceAddress+bridgeBits)
	for _, who := range []string{clientAddress, "127.0.0.1"} {
		n.mustRun(nil, "access", "allow", "docs", "ip", who, "rw")
	}
	s := &nfsFailoverFixture{replicatedShare: &replicatedShare{n.cluster, "docs", ""}, id: created.GetId()}
	s.awaitReplicasInSync(2)
	return s
}

// startServersWithGanesha starts servers that each have a btrfs pool and a Ganesha. extraConfig is
// added to each server's configuration.
func (n *networkCluster) startServersWithGanesha(servers int, extraConfig string) {
	n.t.Helper()
	exposeSubvolumesToGanesha(n.t, n.prepareServersOnBtrfs(servers, extraConfig+"[nfs]\nserver = \"ganesha\"\ngrace = \"3s\"\nsubvolumes = true\n\n"))
	n.mustSucceed(n.Start(n.t.Context(), servers))
}

// prepareServersOnBtrfs prepares servers that each have a btrfs pool, and returns the pool
// directories. extraConfig is added to each server's configuration.
func (n *networkCluster) prepareServersOnBtrfs(servers int, extraConfig string) (pools []string) {
	n.t.Helper()
	for range servers {
		s, err := n.Prepare()
		n.mustSucceed(err)
		text, err := os.ReadFile(s.File)
		n.mustSucceed(err)
		n.mustSucceed(os.WriteFile(s.File, []byte(strings.NewReplacer("[[pool]]", extraConfig+"[[pool]]", `"dir"`, `"btrfs"`).Replace(string(text))), 0o600))
		mountBtrfs(n.t, s.PoolDir())
		pools = append(pools, s.PoolDir())
	}
	return pools
}

// mountBtrfs mounts a new btrfs file system on dir. NFS tests need its atomic snapshots, because
// writes of NFS clients cannot be quiesced.
func mountBtrfs(t *testing.T, dir string) {
	t.Helper()
	mountBtrfsOfSize(t, dir, 512<<20)
}

// mountBtrfsOfSize is like mountBtrfs. The image is sparse, so its size may exceed the disk's.
func mountBtrfsOfSize(t *testing.T, dir string, size int64) {
	t.Helper()
	image := filepath.Join(t.TempDir(), "image")
	err := errors.Join(os.WriteFile(image, nil, 0o600), os.Truncate(image, size))
	if err == nil {
		err = errors.Join(execCommand("mkfs.btrfs", "-q", image), execCommand("mount", "-o", "loop", image, dir))
	}
	if err != nil {
		t.Skipf("needs btrfs on a loop device: %v", err)
	}
	t.Cleanup(func() {
		if err := syscall.Unmount(dir, syscall.MNT_DETACH); err != nil {
			t.Error(err)
		}
	})
}

// exposeSubvolumesToGanesha makes the subvolumes of the btrfs pools visible to Ganesha.
func exposeSubvolumesToGanesha(t *testing.T, pools []string) {
	t.Helper()
	listed, err := nfs.PublishSubvolumes(t.Context(), t.TempDir(), pools)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := listed.Close(); err != nil {
			t.Error(err)
		}
	})
}

// testKillActiveServer kills the active replica's server. It checks that the share fails over, and
// that the restarted server rejoins as a standby.
func (s *nfsFailoverFixture) testKillActiveServer() {
	s.writeRecords(5)
	s.awaitNoReplicationLag()
	old := s.activeServer()
	stale := s.startStaleNFSClient(old)
	s.mustSucceed(old.Kill())
	orphan := s.startOrphanedGanesha(old)
	s.expectFailover(old, stale, "kill -9")
	s.mustSucceed(orphan.Kill())
	s.mustSucceed(old.Start())
	s.expectRejoinAsStandby(old, stale)
}

// testSuspendActiveServer suspends the active replica's server until another server takes over. It
// checks that the resumed server rejoins as a standby.
func (s *nfsFailoverFixture) testSuspendActiveServer() {
	s.writeRecords(5)
	s.awaitNoReplicationLag()
	old := s.activeServer()
	stale := s.startStaleNFSClient(old)
	s.mustSucceed(old.Signal(syscall.SIGSTOP))
	s.expectFailover(old, stale, "SIGSTOP")
	s.mustSucceed(old.Signal(syscall.SIGCONT))
	s.expectRejoinAsStandby(old, stale)
}

// expectFailover waits until the client can write through the service address again, and checks
// that every synced record survived. The NFS server that still runs on the old node must be
// unreachable for clients.
func (s *nfsFailoverFixture) expectFailover(old *local.Server, stale *staleNFSClient, what string) {
	s.t.Helper()
	startedAt, synced := time.Now(), len(s.records)
	s.awaitActiveReplicaMoved(old)
	s.writeRecords(1)
	stale.failedOverAt = time.Now()
	s.t.Logf("%s of the active replica's server to the next write by the service address: %s", what, time.Since(startedAt).Round(time.Millisecond))
	for i := range synced {
		s.expectRecordReadable(i)
	}
	s.waitUntil(time.Minute, "the NFS server that still runs on "+old.Name, func(ctx context.Context) (bool, error) {
		out, err := runClientInNamespace(ctx, old.Name, "nfs-cat", s.fileURL("127.0.0.1", s.records[0]))
		return out == recordContent(0), err
	})
	if out, err := runClientInNamespace(s.t.Context(), clientName, "nfs-cat", s.fileURL(old.Host, s.records[0])); err == nil {
		s.t.Errorf("%s: %s still serves clients: %q", what, old.Name, out)
	}
	stale.awaitAttempts(1)
	s.writeRecords(1)
}

// awaitActiveReplicaMoved waits until all other servers know that the server old no longer hosts
// the active replica. Until then, they may still send writes there.
func (s *replicatedShare) awaitActiveReplicaMoved(old *local.Server) {
	s.t.Helper()
	for _, other := range s.Servers() {
		if other == old {
			continue
		}
		s.waitUntil(time.Minute, other.Name+" to see the active replica leave "+old.Name, func(ctx context.Context) (bool, error) {
			ctx, cancel := context.WithTimeout(ctx, attemptTimeout)
			defer cancel()
			api, err := s.API(other)
			if err != nil {
				return false, err
			}
			share, err := getShareAt(ctx, api, s.name)
			return err == nil && share.GetReplicas()[0].GetNode() != old.Name, err
		})
	}
}

// expectRejoinAsStandby waits until the formerly active node hosts an in-sync standby. It checks
// that this node acknowledged no write of the stale client after the failover.
func (s *nfsFailoverFixture) expectRejoinAsStandby(old *local.Server, stale *staleNFSClient) {
	s.t.Helper()
	s.mustSucceed(s.AwaitUp(s.t.Context(), old))
	s.awaitReplicasInSync(2)
	stale.awaitAttempts(1)
	if lastAcked := stale.stopAndWait(); lastAcked.After(stale.failedOverAt) {
		s.t.Errorf("%s acknowledged a write that began %s after another server had acknowledged one", old.Name, lastAcked.Sub(stale.failedOverAt))
	}
	if s.activeServer() == old {
		s.t.Errorf("the active replica is on %s again", old.Name)
	}
	for i := range s.records {
		s.expectRecordReadable(i)
	}
}

// startOrphanedGanesha starts a Ganesha with the exports that a killed server left behind.
func (s *nfsFailoverFixture) startOrphanedGanesha(old *local.Server) *tool.Process {
	s.t.Helper()
	s.waitUntil(time.Minute, "the killed server's Ganesha to release its port", func(ctx context.Context) (bool, error) {
		listeners, err := runProgram(ctx, "ip", "netns", "exec", old.Name, "ss", "-Hltn", "sport = :2049")
		return strings.TrimSpace(listeners) == "", err
	})
	dir := filepath.Join(old.DataDir(), "ganesha")
	log, err := os.Create(filepath.Join(s.t.TempDir(), "orphan.log"))
	s.mustSucceed(err)
	defer log.Close()
	orphan, err := tool.Start(tool.Spec{
		Name: "ip", Args: []string{"netns", "exec", old.Name, "ganesha.nfsd", "-F", "-f", filepath.Join(dir, "ganesha.conf"), "-p", filepath.Join(dir, "ganesha.pid"), "-L", "STDERR"},
		Stdout: log, Stderr: log, OwnGroup: true,
	})
	s.mustSucceed(err)
	s.t.Cleanup(func() {
		if err := orphan.Kill(); err != nil {
			s.t.Error(err)
		}
	})
	return orphan
}

func (s *nfsFailoverFixture) fileURL(address, file string) string {
	return fmt.Sprintf("nfs://%s/srv/cairn/%s/%s?version=4", address, s.id, file)
}

func recordContent(record int) string { return fmt.Sprintf("this is record %d\n", record) }

// writeRecords writes n more records through the service address, and retries each until it is
// acknowledged. Every attempt uses a new file name, because nfs-cp does not overwrite files and an
// unacknowledged attempt may have created its file.
func (s *nfsFailoverFixture) writeRecords(n int) {
	s.t.Helper()
	for range n {
		file := filepath.Join(s.t.TempDir(), "record")
		s.mustSucceed(os.WriteFile(file, []byte(recordContent(len(s.records))), 0o600))
		name, attempts := "", 0
		s.waitUntil(time.Minute, fmt.Sprint("a write of record ", len(s.records)), func(ctx context.Context) (bool, error) {
			attempts++
			name = fmt.Sprintf("record-%d-%d", len(s.records), attempts)
			_, err := runClientInNamespace(ctx, clientName, "nfs-cp", file, s.fileURL(serviceAddress, name))
			return err == nil, err
		})
		s.records = append(s.records, name)
	}
}

// expectRecordReadable retries until it can read a record through the service address, and fails
// the test if the content is wrong.
func (s *nfsFailoverFixture) expectRecordReadable(record int) {
	s.t.Helper()
	s.waitUntil(time.Minute, fmt.Sprint("a read of record ", record), func(ctx context.Context) (bool, error) {
		out, err := runClientInNamespace(ctx, clientName, "nfs-cat", s.fileURL(serviceAddress, s.records[record]))
		if err == nil && out != recordContent(record) {
			err = local.Fatal(fmt.Errorf("unexpected content %q", out))
		}
		return err == nil, err
	})
}

// runClientInNamespace runs an NFS client program in a network namespace. It applies
// attemptTimeout, because the client would otherwise wait forever for a response.
func runClientInNamespace(ctx context.Context, namespace, name string, args ...string) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, attemptTimeout)
	defer cancel()
	return runProgram(ctx, "ip", append([]string{"netns", "exec", namespace, name}, args...)...)
}

// staleNFSClient keeps writing to the address of a single node and ignores all errors.
type staleNFSClient struct {
	failedOverAt   time.Time // time by which another node had acknowledged a write
	stop           context.CancelFunc
	tried          chan struct{}
	group          sync.WaitGroup
	lastAckedStart time.Time // start time of the last acknowledged write
}

// startStaleNFSClient starts a client that writes to the given server, and returns after three
// acknowledged writes.
func (s *nfsFailoverFixture) startStaleNFSClient(at *local.Server) *staleNFSClient {
	s.t.Helper()
	file := filepath.Join(s.t.TempDir(), "split")
	s.mustSucceed(os.WriteFile(file, []byte("x"), 0o600))
	ctx, stop := context.WithCancel(s.t.Context())
	c := &staleNFSClient{stop: stop, tried: make(chan struct{})}
	acknowledged := make(chan struct{}, 1)
	c.group.Go(func() {
		for i := 0; ctx.Err() == nil; i++ {
			startedAt := time.Now()
			if _, err := runClientInNamespace(ctx, clientName, "nfs-cp", file, s.fileURL(at.Host, fmt.Sprintf("split-%s-%d", at.Name, i))); err == nil {
				c.lastAckedStart = startedAt
				select {
				case acknowledged <- struct{}{}:
				default:
				}
			}
			select {
			case c.tried <- struct{}{}:
			case <-ctx.Done():
			case <-time.After(20 * time.Millisecond):
				// The test is not receiving from c.tried. The timeout avoids a busy loop while
				// connections are refused.
			}
		}
	})
	for range 3 {
		select {
		case <-acknowledged:
		case <-time.After(time.Minute):
			s.t.Fatalf("%s acknowledges no writes", at.Name)
		}
	}
	return c
}

// awaitAttempts waits for the write in progress and for the given number of further attempts.
func (c *staleNFSClient) awaitAttempts(attempts int) {
	for range attempts + 1 {
		<-c.tried
	}
}

// stopAndWait stops the client and returns the start time of the last acknowledged write.
func (c *staleNFSClient) stopAndWait() time.Time {
	c.stop()
	c.group.Wait()
	return c.lastAckedStart
}
