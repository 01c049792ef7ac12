package suite

import (
	"context"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/google/uuid"

	"github.com/cairn-storage/cairn/chaos/local"
)

// cephConfig disables everything that would slow Ceph down: authentication, encryption, debug logs
// and scrubbing. It also disables the client's cache, which Cairn's client does not have.
const cephConfig = `[global]
fsid = %[1]s
mon_host = v2:%[3]s
public_addr = 127.0.0.1
ms_bind_msgr1 = false
auth_cluster_required = none
auth_service_required = none
auth_client_required = none
keyring = %[2]s/keyring
run_dir = %[2]s
crash_dir = %[2]s/crash
admin_socket = ""
log_file = %[2]s/$name.log
mon_cluster_log_file = %[2]s/cluster.log
mon_data = %[2]s/mon
mon_data_avail_crit = 1
mds_data = %[2]s/mds
osd_data = %[2]s/osd$id
osd_objectstore = bluestore
crush_location = root=default host=node$id
osd_pool_default_size = 3
osd_pool_default_min_size = 2
osd_pool_default_pg_autoscale_mode = off
osd_max_scrubs = 0
bluestore_block_size = %[4]d
bluestore_debug_enforce_settings = ssd
%[5]s
[client]
rbd_cache = false
rbd_default_features = 1
`

// cephCluster is one monitor and three BlueStore OSDs on the loopback address.
type cephCluster struct {
	b   *testing.B
	dir string
}

// startCeph starts a cluster in which each OSD has its own disk. Unless memoryMiB is 0, the caches
// of the OSDs get a quarter of it, and the launcher starts the OSDs.
func startCeph(b *testing.B, fs fileSystem, launcher string, memoryMiB int) cephCluster {
	b.Helper()
	c, fsid := cephCluster{b, b.TempDir()}, uuid.NewString()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	mustSucceed(b, err)
	mustSucceed(b, listener.Close())
	var settings strings.Builder
	for part := range strings.FieldsSeq("ms osd bluestore bluefs bdev rocksdb optracker objecter rbd rados monc auth throttle finisher heartbeatmap perfcounter asok mds client") {
		fmt.Fprintf(&settings, "debug_%s = 0/0\n", part)
	}
	if memoryMiB > 0 {
		// Automatic tuning needs 896 MiB for each OSD.
		fmt.Fprintf(&settings, "bluestore_cache_autotune = false\nbluestore_cache_size = %d\n", memoryMiB*mib/4/3)
	}
	config, monmap := filepath.Join(c.dir, "ceph.conf"), filepath.Join(c.dir, "monmap")
	mustSucceed(b, os.WriteFile(config, fmt.Appendf(nil, cephConfig, fsid, c.dir, listener.Addr(), int64(64<<10+4*memoryMiB)*mib, &settings), 0o600))
	mustSucceed(b, os.WriteFile(filepath.Join(c.dir, "keyring"), nil, 0o600))
	b.Setenv("CEPH_CONF", config)
	b.Setenv("CEPH_ARGS", "")
	b.Setenv("TCMALLOC_MAX_TOTAL_THREAD_CACHE_BYTES", "134217728") // as in /etc/default/ceph
	c.run("monmaptool", "--create", "--fsid", fsid, "--addv", "a", fmt.Sprintf("[v2:%s]", listener.Addr()), monmap)
	c.run("ceph-mon", "--mkfs", "-i", "a", "--monmap", monmap)
	c.startDaemon("", "ceph-mon", "a")
	for i := range 3 {
		id, osd := strconv.Itoa(i), uuid.NewString()
		mustSucceed(b, os.Mkdir(filepath.Join(c.dir, "osd"+id), 0o700))
		createOSDDisk(b, fs, filepath.Join(c.dir, "osd"+id))
		c.run("ceph", "osd", "new", osd, id)
		c.run("ceph-osd", "--mkfs", "--no-mon-config", "-i", id, "--osd-uuid", osd)
		c.startDaemon(launcher, "ceph-osd", id)
	}
	mustSucceed(b, local.Await(b.Context(), "three OSDs", func(context.Context) (bool, error) {
		return strings.Contains(c.run("ceph", "osd", "stat"), " 3 up"), nil
	}))
	c.run("ceph", "osd", "pool", "create", "rbd", "32", "32")
	return c
}

// createOSDDisk gives BlueStore a slow disk without a file system. In a sparse file, it would wait
// for the journal too, and lose almost half of its rate.
func createOSDDisk(b *testing.B, fs fileSystem, dir string) {
	if !fs.isSlow {
		mountImage(b, fs, dir, diskSize)
		return
	}
	device := attachLoop(b, delaySyncs(b, createImage(b, dir, diskSize)))
	// The kernel detaches an open device at its last close.
	defer runProgram(b, "losetup", "--detach", device)
	file, err := os.Open(device)
	mustSucceed(b, err)
	b.Cleanup(func() { mustSucceed(b, file.Close()) })
	mustSucceed(b, os.Symlink(device, filepath.Join(dir, "block")))
}

// describeSetup names the file system and Ceph's version, for the detail of a row.
func describeSetup(b *testing.B, fs fileSystem) string {
	b.Helper()
	return fmt.Sprintf("%s, Ceph %s", fs.description, strings.Fields(runProgram(b, "ceph-osd", "--version"))[2])
}

const cephFSPath = "/cephfs"

// ganeshaConfig follows Ganesha's sample for CephFS, which leaves caching to Ceph's client.
const ganeshaConfig = `NFS_CORE_PARAM { Protocols = 4; Bind_Addr = 127.0.0.1; Enable_NLM = false; Enable_RQUOTA = false; Enable_UDP = false; Allow_Set_Io_Flusher_Fail = true; }
NFS_KRB5 { Active_krb5 = false; }
NFSv4 { Graceless = true; RecoveryBackend = fs; RecoveryRoot = "%[1]s"; Only_Numeric_Owners = true; }
MDCACHE { Dir_Chunk = 0; }
CEPH { Ceph_Conf = "%[1]s/ceph.conf"; }
EXPORT {
	Export_Id = 1; Path = /; Pseudo = %[2]s; Protocols = 4; Access_Type = RW; Squash = no_root_squash; SecType = sys;
	Attr_Expiration_Time = 0; FSAL { Name = CEPH; }
}
`

// exportCephFS creates a file system with one MDS, and serves it on the loopback address's NFS port.
// The caller must have a private network.
func (c cephCluster) exportCephFS() {
	c.b.Helper()
	c.run("ceph", "osd", "pool", "create", "metadata", "16", "16")
	c.run("ceph", "osd", "pool", "create", "data", "32", "32")
	c.run("ceph", "fs", "new", "cephfs", "metadata", "data")
	mustSucceed(c.b, os.Mkdir(filepath.Join(c.dir, "mds"), 0o700))
	c.startDaemon("", "ceph-mds", "a")
	mustSucceed(c.b, local.Await(c.b.Context(), "an active MDS", func(context.Context) (bool, error) {
		return strings.Contains(c.run("ceph", "mds", "stat"), "up:active"), nil
	}))
	base := filepath.Join(c.dir, "ganesha")
	mustSucceed(c.b, os.WriteFile(base+".conf", fmt.Appendf(nil, ganeshaConfig, c.dir, cephFSPath), 0o600))
	c.startProcess("ganesha.nfsd", "-F", "-f", base+".conf", "-p", base+".pid", "-L", base+".log")
}

func (c cephCluster) createVolume(b *testing.B, name string, sizeMiB int) blockVolume {
	c.b = b
	c.run("rbd", "create", name, "--size", strconv.Itoa(sizeMiB))
	return blockVolume{
		name: name,
		fio:  []string{"--ioengine=rbd", "--clientname=admin", "--pool=rbd", "--rbdname=" + name, fioSize(sizeMiB)},
		qemu: []string{"--image-opts", fmt.Sprintf("driver=rbd,pool=rbd,image=%s,conf=%s/ceph.conf", name, c.dir)},
	}
}

func (c cephCluster) takeSnapshot(b *testing.B, volume string) {
	c.b = b
	c.run("rbd", "snap", "create", volume+"@"+uniqueName())
}

// awaitReplicas fails if an OSD is down, because nothing restarts it.
func (c cephCluster) awaitReplicas(b *testing.B, _ string) bool {
	c.b = b
	if status := c.run("ceph", "osd", "stat"); !strings.Contains(status, " 3 up") {
		b.Fatalf("an OSD is down: %s", status)
	}
	return false
}

func (c cephCluster) run(name string, args ...string) string {
	c.b.Helper()
	ctx, cancel := context.WithTimeout(c.b.Context(), 2*time.Minute)
	defer cancel()
	out, err := exec.CommandContext(ctx, name, args...).CombinedOutput()
	if err != nil {
		c.b.Fatalf("%s %s: %v\n%s", name, args, err, out)
	}
	return string(out)
}

func (c cephCluster) startDaemon(launcher, name, id string) {
	c.b.Helper()
	args := []string{name, "-f", "-i", id}
	if launcher != "" {
		args = append([]string{"sh", launcher}, args...)
	}
	c.startProcess(args...)
}

func (c cephCluster) startProcess(args ...string) {
	c.b.Helper()
	cmd := exec.CommandContext(c.b.Context(), args[0], args[1:]...)
	cmd.Dir = "/" // In Debian 13, the default of osd_class_dir is a relative path.
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	mustSucceed(c.b, cmd.Start())
	c.b.Cleanup(func() { _ = cmd.Wait() }) // The context has killed it.
}
