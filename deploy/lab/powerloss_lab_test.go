//go:build lab

package lab_test

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/cairn-storage/cairn/chaos/local"
	"github.com/cairn-storage/cairn/deploy/lab/labdisk"
	"github.com/cairn-storage/cairn/drivers/tool"
)

func TestLabTutorialOnZFS(t *testing.T) { checkPowerLoss(t, "n1") }
func TestLabTutorialOnLVM(t *testing.T) { checkPowerLoss(t, "n2") }

// checkPowerLoss cuts the power of all machines while one node serves everything.
func checkPowerLoss(t *testing.T, node string) {
	s := newSite(t)
	s.createAll(node)
	before := s.written
	for _, share := range []string{"volume/db", "docs", "solo"} {
		s.run("snapshot", "create", share, "before")
	}
	s.writeAll()
	s.cutPower()
	s.expectAll()
	s.expectSnapshots("before", before)
}

// TestLabZpoolIsRetired moves all replicas out of a zpool. The server then uses nothing in it.
func TestLabZpoolIsRetired(t *testing.T) {
	s := newSite(t)
	s.createAll("n1")
	s.run("pool", "thaw", "n1/data")
	s.run("pool", "retire", "n1/tank")
	if left := strings.Fields(runCommand(t, "zfs", "list", "-Hr", "-t", "all", "-o", "name", "n1/cairn")); len(left) != 1 {
		t.Errorf("the zpool has %q, want only the pool's dataset", left)
	}
	runCommand(t, "zpool", "export", "n1")
	s.expectAll()
}

// createAll creates and writes the tutorial's share and volume, and a share with one replica, and
// lets a node serve them.
func (s *site) createAll(node string) {
	s.run("address-range", "add", "lan", "10.77.0.200-10.77.0.210/24")
	s.run("share", "create", "solo", "--size", "300MiB", "--type", "local-share", "--proto", "smb", "--zone", "zone-"+node)
	s.run("volume", "create", "db", "--size", "8MiB", "--type", "mirrored", "--near", "solo")
	s.run("share", "create", "docs", "--size", "300MiB", "--type", "mirrored-share", "--proto", "smb", "--near", "solo")
	var allowed struct{ Password struct{ Password string } }
	mustSucceed(s.T, json.Unmarshal([]byte(s.run("access", "allow", "docs", "user", "ann", "rw", "-o", "json")), &allowed))
	s.password = allowed.Password.Password
	s.run("access", "allow", "solo", "user", "ann", "rw")
	s.writeAll()
}

// site is three servers whose pools are on disks that can lose power. Each disk, zpool and volume
// group has the name of its node.
type site struct {
	*lan
	disks    map[string]string // the file below each disk
	password string
	written  string // what the volume and the shares have last acknowledged
}

func newSite(t *testing.T) *site {
	s := &site{lan: &lan{operator: &operator{T: t}, servers: serverCount, startedAt: time.Now(), timeoutScale: 2 * defaultTimeoutScale}, disks: map[string]string{}}
	runCommand(t, "modprobe", "-a", "fuse", "xfs", "nbd", "dm_snapshot", "dm_thin_pool")
	raiseZFSPriority(t)
	writeFile(t, "/etc/lvm/lvmlocal.conf", `devices { global_filter = ["r|/dev/loop|"] }`) // They look like copies of the disks.
	for _, name := range []string{"n1", "n2", "n3"} {
		s.disks[name] = labdisk.New(t, 2<<30)
		s.connectDisk(name)
	}
	runCommand(t, "sh", "-ec", `zpool create n1 /dev/mapper/n1; zpool create n3 /dev/mapper/n3
		vgcreate n2 /dev/mapper/n2; lvcreate --type thin-pool -L 1800m -n thin n2`)
	s.createNetwork()
	s.startServers(enterNetworkOnly, func(server *local.Server) string {
		return map[string]string{
			"n1": fmt.Sprintf("driver = \"dir\"\npath = %q\n", server.PoolDir()),
			"n2": "driver = \"lvm\"\n[pool.lvm]\nvolume_group = \"n2\"\nthin_pool = \"thin\"\ndisks = [\"/dev/mapper/n2\"]\n",
			"n3": "driver = \"zfs\"\n[pool.zfs]\ndataset = \"n3/cairn\"\n",
		}[server.Name] + "[smb]\n[nbd]\nlisten = \"0.0.0.0:10809\"\nplain = true\n"
	})
	s.run("pool", "freeze", "n1/data")
	s.run("pool", "add", "n1/tank", "n1/cairn", "--driver", "zfs")
	return s
}

func (s *site) run(args ...string) string {
	s.Helper()
	defer s.logPhase(strings.Join(args, " "))
	return s.runCLI(append(args, "--timeout", "5m")...)
}

func (s *site) connectDisk(name string) {
	runCommand(s.T, "sh", "-ec", `loop=$(losetup -f --show "$1")
		dmsetup create "$0" --table "0 $(blockdev --getsz "$loop") linear $loop 0"; losetup -d "$loop"`, name, s.disks[name])
}

// cutPower restarts all servers with what their pools' disks had at one moment. It loses the caches
// of ZFS, of the thin pool and of the kernel, but none of the disks or of the data directories.
func (s *site) cutPower() {
	s.Helper()
	for _, server := range s.cluster.Servers() {
		mustSucceed(s.T, server.Signal(syscall.SIGSTOP))
	}
	runCommand(s.T, "dmsetup", "suspend", "--noflush", "--nolockfs", "n1", "n2", "n3")
	for _, file := range s.disks {
		runCommand(s.T, "cp", file, file+".saved")
	}
	runCommand(s.T, "dmsetup", "resume", "n1", "n2", "n3")
	for _, server := range s.cluster.Servers() {
		mustSucceed(s.T, server.Kill())
	}
	for _, command := range []string{
		`awk '$2 ~ "^/run/cairn/" { print $2 }' /proc/mounts | tac | xargs -r umount`,
		"zpool export -a", "vgchange -an n2", "dmsetup remove n1", "dmsetup remove n2", "dmsetup remove n3",
	} {
		s.await(command, "sh", "-c", command)
	}
	for name, file := range s.disks {
		mustSucceed(s.T, os.Rename(file+".saved", file))
		s.connectDisk(name)
	}
	// Server.ChangeBootID needs a mount namespace, in which ZFS does not mount snapshots.
	bootID := filepath.Join(s.TempDir(), "boot_id")
	writeFile(s.T, bootID, rand.Text()+"\n")
	runCommand(s.T, "mount", "--bind", bootID, "/proc/sys/kernel/random/boot_id")
	s.Cleanup(func() { runCommand(s.T, "umount", "/proc/sys/kernel/random/boot_id") })
	runCommand(s.T, "sh", "-ec", "zpool import -a -f -d /dev/mapper; vgchange -ay n2")
	for _, server := range s.cluster.Servers() {
		mustSucceed(s.T, server.Start())
	}
	mustSucceed(s.T, s.cluster.AwaitVoters(s.Context(), serverCount))
	s.logPhase("the power is back")
}

// await repeats a command until it succeeds.
func (s *site) await(what, name string, args ...string) {
	s.Helper()
	mustSucceed(s.T, local.Await(s.Context(), what, func(ctx context.Context) (bool, error) {
		result, err := tool.NewMachine().Run(ctx, tool.Cmd{Name: name, Args: args})
		if err != nil {
			local.Pause(ctx, 5*time.Second) // Leave the CPU to the servers.
			return false, fmt.Errorf("%w: %s", err, result.Stdout)
		}
		return true, nil
	}))
}

func (s *site) smbclient(share, command string) {
	s.Helper()
	s.share = share
	found, err := s.getShare(s.Context(), s.awaitMirrors(share))
	mustSucceed(s.T, err)
	s.await(command+" on "+share, "smbclient", strings.TrimPrefix(found.GetLocations()[0].GetUrl(), "smb:"), "-t", "300", "-U", "ann%"+s.password, "-c", command)
}

// convertImage runs qemu-img, in whose arguments $url is the volume. Each attempt attaches it again,
// because a power loss fences its host.
func (s *site) convertImage(args string) {
	s.Helper()
	s.await("qemu-img "+args, "sh", "-ec", `url=$(cairn volume attach db --config "$0"); url=nbd:${url#*:}; url=${url%%\?*}
		qemu-img convert -f raw `+args, s.cluster.AdminFile())
}

// writeAll writes new data to the volume and to a file of each share.
func (s *site) writeAll() {
	s.Helper()
	path := filepath.Join(s.TempDir(), "file")
	s.written = strings.Repeat(rand.Text(), 8192)
	writeFile(s.T, path, s.written)
	s.convertImage("-n -t writethrough " + path + " $url")
	s.smbclient("docs", "put "+path+" file")
	s.smbclient("solo", "put "+path+" file")
	s.logPhase("written")
}

func (s *site) expectAll() {
	s.Helper()
	path := filepath.Join(s.TempDir(), "file")
	for _, share := range []string{"docs", "solo"} {
		s.smbclient(share, "get file "+path)
		s.expectPrefix("share "+share, path, s.written)
		mustSucceed(s.T, os.Remove(path))
	}
	s.convertImage("$url " + path)
	s.expectPrefix("volume db", path, s.written)
	s.logPhase("read")
}

func (s *site) expectSnapshots(name, want string) {
	s.Helper()
	s.expectPrefix("the attached snapshot", strings.TrimSpace(s.run("snapshot", "attach", "volume/db", name, "--here")), want)
	s.run("snapshot", "detach", "volume/db", name, "--here")
	for _, share := range []string{"docs", "solo"} {
		path := filepath.Join(s.TempDir(), "file")
		s.run("snapshot", "download", share, name, "file", path)
		s.expectPrefix("the snapshot of "+share, path, want)
	}
}

func (s *site) expectPrefix(what, path, want string) {
	s.Helper()
	if got := readFile(s.T, path); !strings.HasPrefix(got, want) {
		s.Errorf("%s: has %d bytes that start with %.30q, want %d with %.30q", what, len(got), got, len(want), want)
	}
}
