//go:build lab

package lab_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/cairn-storage/cairn/chaos/local"
	"github.com/cairn-storage/cairn/deploy/lab/labdisk"
	"github.com/cairn-storage/cairn/deploy/lab/netlab"
	"github.com/cairn-storage/cairn/drivers/tool"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

const trimmedText = "trimmed\n"

// TestLabSyncVolumes runs SQLite on two synchronous volumes, over NBD and iSCSI, while each node is
// killed in turn as their primary. QEMU reads the first through its service address. The replicas
// are on LVM with LIO, on ZFS with tgt, and in a directory with tgt.
func TestLabSyncVolumes(t *testing.T) {
	s := newSyncLAN(t)
	volumes := []*syncVolume{s.createSyncVolume("nbd", "10.77.0.201", 40), s.createSyncVolume("iscsi", serviceAddress, 44)}
	qemu := s.startQEMU("nbd")
	forEach := func(do func(*syncVolume)) {
		for _, v := range volumes {
			do(v)
		}
	}
	forEach((*syncVolume).trim) // On this kernel, tgt offers no discards.
	for _, name := range []string{"n2", "n3", "n1"} {
		server := s.cluster.Server(name)
		forEach(func(v *syncVolume) { v.promote(server) })
		qemu.read()
		s.logPhase(name + " is the primary")
		commitDuring(volumes, func() { mustSucceed(t, server.Kill()) })
		qemu.read()
		s.logPhase("hosts continue without " + name)
		// The node must repeat these when it returns.
		s.runCLI("snapshot", "create", "volume/iscsi", "without-"+name, "--timeout", "5m")
		if name == "n2" {
			forEach(func(v *syncVolume) {
				s.runCLI("volume", "extend", v.name, fmt.Sprint(v.finalMiB, "MiB"), "--timeout", "5m")
			})
		}
		s.logPhase("snapshot")
		mustSucceed(t, s.cluster.Revive(t.Context(), server))
		forEach(func(v *syncVolume) { v.awaitInSync() })
		s.logPhase(name + " is in sync")
	}
	mustSucceed(t, qemu.stop())
	forEach((*syncVolume).verify)
	if left, _ := filepath.Glob("/sys/block/nbd*/backend"); len(left) > 0 {
		t.Errorf("NBD devices without an attachment: %v", left)
	}
}

// TestLabISCSIRetype converts a mounted iSCSI volume to synchronous replication and back, while
// SQLite commits. It also checks the I/O figures that come from the kernel.
func TestLabISCSIRetype(t *testing.T) {
	s := newSyncLAN(t)
	s.runCLI("volume", "create", "iscsi", "--size", "32MiB", "--proto", "iscsi", "--timeout", "5m")
	v := &syncVolume{lan: s, name: "iscsi"}
	v.mountAndStartSQLite()
	for _, volumeType := range []string{"mirrored", "volume"} {
		commitDuring([]*syncVolume{v}, func() {
			s.runCLI("volume", "set", v.name, "--type", volumeType, "--timeout", "5m")
			v.awaitInSync()
		})
		s.logPhase("type " + volumeType)
		if volumeType == "mirrored" {
			s.expectActivity("", "volume/iscsi", v.dir, true)
			s.runCLI("volume", "scrub", v.name, "--timeout", "5m")
			if events := s.runCLI("events"); strings.Contains(events, "replica.repaired") {
				t.Errorf("a write has bypassed the mirrors:\n%s", events)
			}
		}
	}
	v.unmountAndCheck()

	// A volume without mirrors is measured at its logical volume, or at its dataset.
	s.runCLI("pool", "freeze", "n3/data")
	for node, other := range map[string]string{"n1": "n2", "n2": "n1"} {
		s.runCLI("pool", "freeze", other+"/data")
		v := &syncVolume{lan: s, name: "on-" + node}
		s.runCLI("volume", "create", v.name, "--size", "32MiB", "--proto", "iscsi", "--timeout", "5m")
		s.runCLI("pool", "thaw", other+"/data")
		v.mountAndStartSQLite()
		s.expectActivity("", "volume/"+v.name, v.dir, node == "n2")
		v.unmountAndCheck()
	}
}

// raiseZFSPriority keeps the threads of new zpools from starving on the busy CPU. They have the lowest
// priority by default.
func raiseZFSPriority(t *testing.T) {
	writeFile(t, "/sys/module/spl/parameters/spl_taskq_thread_priority", "0")
}

func createSyncZpool(t *testing.T, name string) {
	raiseZFSPriority(t)
	zfsDisk := strings.TrimSpace(runCommand(t, "losetup", "-f", "--show", labdisk.New(t, 512<<20)))
	runCommand(t, "zpool", "create", "-m", "/"+name, name, zfsDisk)
	t.Cleanup(func() { runCommand(t, "sh", "-c", "zpool destroy -f "+name+"; losetup -d "+zfsDisk) })
}

// enterNetworkOnly lets a server reach the NBD driver through the network namespace of the guest's init.
func enterNetworkOnly(node *netlab.Node) []string {
	return []string{"nsenter", "--net=" + node.NetworkNamespace(), "cairn"}
}

func newSyncLAN(t *testing.T) *lan {
	s := &lan{operator: &operator{T: t}, servers: serverCount, startedAt: time.Now(), timeoutScale: defaultTimeoutScale}
	createSyncZpool(t, "labn1")
	disk := createLVMPools(t)
	runCommand(t, "modprobe", "-a", "nbd", "target_core_iblock")
	startInitiator(t)
	s.createNetwork()
	s.startServers(enterNetworkOnly, func(server *local.Server) string {
		return map[string]string{
			"n1": "driver = \"zfs\"\n[pool.zfs]\ndataset = \"labn1\"\n[iscsi]\nserver = \"tgt\"\n",
			"n2": fmt.Sprintf("driver = \"lvm\"\n[pool.lvm]\nvolume_group = \"labvg\"\nthin_pool = \"volumes\"\ndisks = [%q]\n[iscsi]\nserver = \"lio\"\n", disk),
			"n3": fmt.Sprintf("driver = \"dir\"\npath = %q\n[iscsi]\nserver = \"tgt\"\n", server.PoolDir()),
		}[server.Name] + "[nbd]\nlisten = \"0.0.0.0:10809\"\n"
	})
	return s
}

// syncVolume is a synchronous volume that the guest has mounted. Its name is its protocol.
type syncVolume struct {
	*lan
	name, device, dir string
	finalMiB          int64
	sqlite            *lineProcess
	commits           int // how many were requested
}

func (v *syncVolume) requestCommits(n int) {
	v.commits += n
	_, err := v.sqlite.input.WriteString(strings.Repeat("\n", n))
	mustSucceed(v.T, err)
}

// commitDuring calls do while each volume has transactions in progress, and commits one more after
// it. SQLite is otherwise idle, because the host and the servers share one CPU.
func commitDuring(volumes []*syncVolume, do func()) {
	for _, v := range volumes {
		v.requestCommits(3)
	}
	first := volumes[0]
	first.sqlite.awaitLine(first.commits - 3)
	do()
	for _, v := range volumes {
		v.requestCommits(1)
		v.sqlite.awaitLine(v.commits - 1)
	}
}

func (s *lan) createSyncVolume(protocol, address string, finalMiB int64) *syncVolume {
	v := &syncVolume{lan: s, name: protocol, finalMiB: finalMiB}
	s.runCLI("volume", "create", v.name, "--size", "32MiB", "--type", "mirrored", "--proto", protocol, "--service-address", address+"/24", "--timeout", "5m")
	s.logPhase("volume " + v.name)
	v.promote(s.cluster.Server("n2"))
	mustSucceed(s.T, local.Await(s.Context(), "the service address", func(ctx context.Context) (bool, error) {
		_, err := tool.NewMachine().Run(ctx, tool.Cmd{Name: "ping", Args: []string{"-c1", "-W1", address}})
		return err == nil, err
	}))
	v.mountAndStartSQLite()
	return v
}

func (v *syncVolume) mountAndStartSQLite() {
	// The removal of a TempDir would hang after a failure, while the volume is still mounted.
	v.dir = "/mnt/" + v.name
	mustSucceed(v.T, os.MkdirAll(v.dir, 0o755))
	v.device = strings.TrimSpace(v.runCLI("volume", "attach", v.name, "--here", "--timeout", "5m"))
	runCommand(v.T, "mkfs.ext4", "-q", "-b", "4096", "-E", "nodiscard,lazy_journal_init=1", v.device)
	runCommand(v.T, "mount", v.device, v.dir)
	v.sqlite = startLineProcess(v.T, "python3", "testdata/commit.py", "write", filepath.Join(v.dir, "db"))
	v.requestCommits(1)
	v.sqlite.awaitLine(0)
	v.logPhase("SQLite runs on " + v.device)
}

// unmountAndCheck checks the file system and that it has all commits, and detaches the volume.
func (v *syncVolume) unmountAndCheck() {
	v.Helper()
	mustSucceed(v.T, v.sqlite.stop())
	runCommand(v.T, "umount", v.dir)
	runCommand(v.T, "fsck.ext4", "-fn", v.device)
	runCommand(v.T, "mount", v.device, v.dir)
	runCommand(v.T, "python3", "testdata/commit.py", "check", filepath.Join(v.dir, "db"), strconv.Itoa(v.commits))
	runCommand(v.T, "umount", v.dir)
	v.runCLI("volume", "detach", v.name, "--here")
}

func (v *syncVolume) awaitInSync() { v.awaitMirrors("volume/" + v.name) }

func (v *syncVolume) promote(to *local.Server) { v.promoteMirror("volume/"+v.name, to) }

// awaitMirrors returns the server of the primary once all replicas are members.
func (s *lan) awaitMirrors(share string) (primary *local.Server) {
	s.Helper()
	mustSucceed(s.T, local.Await(s.Context(), "the replicas of "+share, func(ctx context.Context) (bool, error) {
		api, err := s.cluster.API()
		if err != nil {
			return false, err
		}
		response, err := api.Shares().GetShare(ctx, &cairnv1.GetShareRequest{Share: share})
		replicas := response.GetShare().GetReplicas()
		if err != nil || slices.ContainsFunc(replicas, func(r *cairnv1.Replica) bool {
			return r.GetState() == "out_of_sync" || !r.GetSettled() || r.GetFault() != nil
		}) {
			local.Pause(ctx, 2*time.Second) // Leave the CPU to the replicas.
			return false, errors.Join(err, fmt.Errorf("%v", replicas))
		}
		primary = s.cluster.Server(replicas[0].GetNode())
		return true, nil
	}))
	return primary
}

func (s *lan) promoteMirror(share string, to *local.Server) {
	s.Helper()
	// A busy machine can eject a mirror at any time, which rejects or cancels the promotion.
	for attempt := 1; s.awaitMirrors(share) != to; attempt++ {
		if _, err := s.cluster.Run(s.Context(), "share", "promote", share, "--to", to.Name, "--yes", "--timeout", "5m"); attempt >= 3 {
			mustSucceed(s.T, err)
		}
	}
}

// trim leaves trimmedText in free blocks, and discards them.
func (v *syncVolume) trim() {
	file := filepath.Join(v.dir, "trimmed")
	mustSucceed(v.T, <-writeFileAsync(v.T, v.dir, "trimmed", strings.Repeat(trimmedText, 32<<10)))
	mustSucceed(v.T, os.Remove(file))
	runCommand(v.T, "sh", "-ec", `sync -f "$0"; fstrim "$0"`, v.dir)
}

func (v *syncVolume) verify() {
	v.Helper()
	size := v.finalMiB << 20
	if v.name == "iscsi" { // Right after the extension, tgt's session is still recovering.
		runCommand(v.T, "iscsiadm", "-m", "session", "--rescan")
	}
	if got := strings.TrimSpace(runCommand(v.T, "blockdev", "--getsize64", v.device)); got != fmt.Sprint(size) {
		v.Fatalf("%s: the host sees %s bytes, want %d", v.name, got, size)
	}
	runCommand(v.T, "dd", "if=/dev/urandom", "of="+v.device, "bs=1M", "count=1", fmt.Sprint("seek=", v.finalMiB-1), "oflag=direct", "conv=fsync")
	v.unmountAndCheck()
	v.awaitInSync()
	var first []byte
	mustSucceed(v.T, local.Await(v.Context(), "all replicas to apply their write logs", func(ctx context.Context) (bool, error) {
		first = v.readReplica(v.cluster.Servers()[0], size)
		for _, server := range v.cluster.Servers()[1:] {
			if !bytes.Equal(v.readReplica(server, size), first) {
				local.Pause(ctx, 10*time.Second) // Leave the CPU to the replicas.
				return false, fmt.Errorf("%s: the replica on %s differs from the one on n1", v.name, server.Name)
			}
		}
		return true, nil
	}))
	if bytes.Contains(first, []byte(trimmedText+trimmedText)) {
		v.Errorf("%s: has data that was trimmed", v.name)
	}
	v.logPhase(fmt.Sprintf("%s has all %d commits", v.name, v.commits))
}

// readReplica returns the contents of the file or device of that size which the server has open.
func (v *syncVolume) readReplica(server *local.Server, size int64) []byte {
	v.Helper()
	paths, err := filepath.Glob(fmt.Sprintf("/proc/%d/fd/*", server.Pid()))
	mustSucceed(v.T, err)
	for _, path := range paths {
		if info, err := os.Stat(path); err == nil && (info.Size() == size || info.Mode().Type() == os.ModeDevice) {
			if data, err := os.ReadFile(path); err == nil && int64(len(data)) == size {
				return data
			}
		}
	}
	v.Fatalf("%s: has no replica of %s open", server.Name, v.name)
	return nil
}

// startQEMU opens a volume with qemu-io, at the URL of the guest's attachment.
func (s *lan) startQEMU(volume string) *lineProcess {
	at, err := url.Parse(strings.TrimSpace(s.runCLI("volume", "attach", volume)))
	mustSucceed(s.T, err)
	ca, err := s.cluster.CA()
	mustSucceed(s.T, err)
	dir := s.TempDir()
	writeFile(s.T, filepath.Join(dir, "ca-cert.pem"), string(ca))
	return startLineProcess(s.T, "qemu-io", "-r", "--object", "tls-creds-x509,id=cairn,endpoint=client,dir="+dir, "--image-opts",
		fmt.Sprintf("driver=nbd,server.type=inet,server.host=%s,server.port=%s,export=%s,tls-creds=cairn,reconnect-delay=600", at.Hostname(), at.Port(), at.Path[1:]))
}

// read makes qemu-io read a block, which it reports in two lines.
func (p *lineProcess) read() {
	p.Helper()
	before := len(p.lines())
	_, err := fmt.Fprintln(p.input, "read 0 4k")
	mustSucceed(p.T, err)
	if line := p.awaitLine(before); !strings.Contains(line, "read 4096/4096") {
		p.Fatalf("qemu-io: %s", line)
	}
	p.awaitLine(before + 1)
}

// lineProcess is a program that runs until its input is closed.
type lineProcess struct {
	*testing.T
	process *tool.Process
	input   *os.File

	mu     sync.Mutex
	output bytes.Buffer
}

func startLineProcess(t *testing.T, name string, args ...string) *lineProcess {
	stdin, input, err := os.Pipe()
	mustSucceed(t, err)
	defer stdin.Close()
	p := &lineProcess{T: t, input: input}
	p.process, err = tool.Start(tool.Spec{Name: name, Args: args, Stdin: stdin, Stdout: p, Stderr: p})
	mustSucceed(t, err)
	return p
}

func (p *lineProcess) Write(data []byte) (int, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.output.Write(data)
}

// lines returns the complete lines of the output.
func (p *lineProcess) lines() []string {
	p.mu.Lock()
	defer p.mu.Unlock()
	lines := strings.Split(p.output.String(), "\n")
	return lines[:len(lines)-1]
}

func (p *lineProcess) awaitLine(index int) string {
	p.Helper()
	for deadline := time.After(5 * time.Minute); len(p.lines()) <= index; {
		select {
		case <-p.process.Done():
			p.Fatalf("has exited: %v: %s", p.process.Wait(), p.lines())
		case <-deadline:
			p.Fatalf("is stuck after: %s", p.lines())
		case <-time.After(200 * time.Millisecond):
		}
	}
	return p.lines()[index]
}

func (p *lineProcess) stop() error {
	if err := errors.Join(p.input.Close(), p.process.Wait()); err != nil {
		return fmt.Errorf("%w: %s", err, p.lines())
	}
	return nil
}
