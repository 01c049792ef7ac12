package systemtest

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc/codes"

	"github.com/cairn-storage/cairn/drivers/drivertest/testseed"
	"github.com/cairn-storage/cairn/internal/testkit/csitest"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

func newClaim(name, fileSystem string, mib int64) csitest.Claim {
	return csitest.Claim{Name: name, MiB: mib, Capability: csitest.Capability(csitest.SingleNode, fileSystem), Class: unreplicated()}
}

// writeDuring writes numbered files while do runs, and some before and after it. Every write must
// succeed. It returns a function that checks the files in a directory.
func writeDuring(t *testing.T, dir, prefix string, do func()) (check func(dir string)) {
	t.Helper()
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	name := func(i int) string { return fmt.Sprint(prefix, i%200) }
	started, result := make(chan struct{}), make(chan error, 1)
	var count int
	go func() {
		for isLast := false; !isLast; count++ {
			isLast = ctx.Err() != nil
			err := csitest.WriteFile(filepath.Join(dir, name(count)), fmt.Sprintf("%010d", count))
			if count == 0 {
				close(started)
			}
			if err != nil {
				result <- err
				return
			}
		}
		result <- nil
	}()
	<-started
	do()
	stop()
	csitest.Must(t, <-result)
	return func(dir string) {
		for i := max(0, count-200); i < count; i++ {
			csitest.ExpectFile(t, filepath.Join(dir, name(i)), fmt.Sprintf("%010d", i))
		}
	}
}

func TestCSIDataPathSurvivesPluginAndServer(t *testing.T) {
	withBlockDevices(t, func(t *testing.T) {
		s := startCluster(t, 3).startCSI()
		v := s.Create(csitest.Claim{Name: "db", MiB: 64, Capability: csitest.Capability(csitest.SingleNode, "")})
		node := s.StartNode(s.show(v).GetReplicas()[1].GetNode())
		dir := node.Mount(v)
		if primary := s.show(v).GetReplicas()[0].GetNode(); primary != node.ID {
			t.Errorf("the primary is on %s, and the pod on %s, which has a replica", primary, node.ID)
		}
		check := writeDuring(t, dir, "file", func() {
			node.Kill()
			s.mustSucceed(s.Server(node.ID).Kill())
			csitest.Must(t, csitest.WriteFile(dir+"/without", "plugin and primary"))
			node.Start()
			csitest.Must(t, node.Publish(v, "second", true))
		})
		health, err := s.ControllerGetVolumeHealth(t.Context(), &csi.ControllerGetVolumeHealthRequest{VolumeId: v.ID})
		if entries := health.GetVolumeHealth().GetHealthStatuses(); err != nil || len(entries) == 0 || entries[0].GetStatus() != csi.VolumeHealthErrorType_DEGRADED {
			t.Errorf("health without a replica: %v, %v", health, err)
		}
		if err := csitest.WriteFile(node.TargetPath(v, "second")+"/file", "x"); !errors.Is(err, syscall.EROFS) {
			t.Errorf("write to a read-only mount: %v", err)
		}
		csitest.Must(t, node.Unpublish(v, "second"))
		node.Unmount(v)
		if relays := node.Relays(); len(relays) > 0 {
			t.Errorf("relays remain: %v", relays)
		}
		other := s.StartNode("web1")
		check(other.Mount(v))
		other.Unmount(v)
	})
}

func TestCSIReplacesFailedMounts(t *testing.T) {
	withBlockDevices(t, func(t *testing.T) {
		s := startCluster(t, 1).startCSI()
		node := s.StartNode("web1")
		for _, fileSystem := range []string{"ext4", "xfs"} {
			v := s.Create(newClaim(fileSystem, fileSystem, 64))
			dir := node.Mount(v)
			csitest.Must(t, csitest.WriteFile(dir+"/file", "before"))
			expectReplaced := func(cause string) {
				t.Helper()
				if health := node.Health(v); health != "MountFailed" {
					t.Errorf("%s, %s: health is %q", fileSystem, cause, health)
				}
				csitest.ExpectError(t, node.Publish(v, "second", false), codes.FailedPrecondition, "delete the node's pods")
				csitest.Must(t, node.Unpublish(v, csitest.Pod))
				csitest.Eventually(t, func() error { return node.Publish(v, csitest.Pod, false) })
				csitest.ExpectFile(t, dir+"/file", "before")
				csitest.Must(t, csitest.WriteFile(dir+"/"+cause, "after"))
				if health := node.Health(v); health != "" {
					t.Errorf("%s, %s: health of the new mount is %q", fileSystem, cause, health)
				}
			}

			// The node takes no part in this, as if it were cut off from Kubernetes.
			node.Kill()
			csitest.Must(t, node.Detach(v))
			if err := csitest.WriteFile(dir+"/file", "fenced"); err == nil {
				t.Fatalf("%s: a write succeeds after the volume is unpublished", fileSystem)
			}
			node.Start()
			csitest.Must(t, node.Attach(v))
			expectReplaced("detach")

			if fileSystem == "ext4" { // The device works, and only the file system has failed.
				source, err := filepath.Glob("/sys/fs/ext4/" + filepath.Base(findSource(t, dir)) + "/trigger_fs_error")
				csitest.Must(t, errors.Join(err, syscall.Mount("", node.StagingPath(v), "", syscall.MS_REMOUNT, "errors=remount-ro")))
				csitest.Must(t, os.WriteFile(source[0], []byte("test"), 0))
				expectReplaced("error")
			}

			if fileSystem == "xfs" && strings.HasPrefix(findSource(t, dir), "/dev/loop") { // An NBD device would resume.
				csitest.Must(t, syscall.Kill(node.Relays()[v.ID], syscall.SIGKILL))
				expectReplaced("kill")
			}

			// After a reboot, the kubelet may publish without staging.
			csitest.Must(t, errors.Join(node.Unpublish(v, csitest.Pod), node.Unstage(v), node.Publish(v, csitest.Pod, false)))
			csitest.ExpectFile(t, dir+"/file", "before")
			node.Unmount(v)
		}
	})
}

// findSource returns the device that is mounted at dir.
func findSource(t *testing.T, dir string) string {
	t.Helper()
	mounts, err := os.ReadFile("/proc/self/mounts")
	csitest.Must(t, err)
	for line := range strings.Lines(string(mounts)) {
		if fields := strings.Fields(line); fields[1] == dir {
			return fields[0]
		}
	}
	t.Fatalf("%s is not mounted", dir)
	return ""
}

func TestCSIFormatsOnlyNewVolumes(t *testing.T) {
	withBlockDevices(t, func(t *testing.T) {
		s := startCluster(t, 1).startCSI()
		node := s.StartNode("web1")
		asBlock := func(v csitest.Volume) csitest.Volume {
			return csitest.Volume{ID: v.ID, Capability: csitest.Capability(csitest.SingleNode, "block")}
		}
		overwrite := func(v csitest.Volume, text string) {
			csitest.Must(t, csitest.WriteFile(node.Mount(asBlock(v)), text))
			node.Unmount(v)
		}
		expectRejected := func(v csitest.Volume, text string) {
			t.Helper()
			csitest.Must(t, node.Attach(v))
			csitest.ExpectError(t, node.Stage(v), codes.FailedPrecondition, text)
			csitest.Must(t, errors.Join(node.Unstage(v), node.Detach(v)))
		}

		// A used volume whose start reads as zeros looks exactly like a new one.
		used := s.Create(newClaim("used", "ext4", 64))
		unusedSnapshot := s.Snapshot(used, "unused")
		node.Mount(used)
		node.Unmount(used)
		expectRejected(csitest.Volume{ID: used.ID, Capability: csitest.Capability(csitest.SingleNode, "xfs")}, "contains ext4, but xfs is requested")
		overwrite(used, string(make([]byte, 2<<20)))
		expectRejected(used, "is not known to be new")

		raw := s.Create(newClaim("raw", "ext4", 64))
		overwrite(raw, "records")
		s.mustRun(nil, "volume", "set", raw.ID, "csi:state=new")
		expectRejected(raw, "contains data")
		csitest.ExpectFile(t, node.Mount(asBlock(raw)), "records")
		node.Unmount(raw)

		if size := s.show(s.Create(newClaim("tiny", "ext4", 1))).GetSize(); size < 8<<20 {
			t.Errorf("%d bytes have no space for a journal", size)
		}

		var static cairnv1.Share
		s.mustRun(&static, "volume", "create", "static", "--size", "64MiB", "--project", csiProject)
		existing := csitest.Volume{ID: static.GetId(), Capability: used.Capability}
		expectRejected(existing, "set its metadata csi:state=new")
		s.mustRun(nil, "volume", "set", existing.ID, "csi:state=new")
		restored := newClaim("restored", "ext4", 64)
		restored.Snapshot = unusedSnapshot
		for _, v := range []csitest.Volume{existing, s.Create(restored)} {
			csitest.Must(t, csitest.WriteFile(node.Mount(v)+"/file", "formatted"))
			node.Unmount(v)
		}
	})
}

func TestCSIRestoresAndGrows(t *testing.T) {
	withBlockDevices(t, func(t *testing.T) {
		s := startCluster(t, 1).startCSI()
		node, other := s.StartNode("web1"), s.StartNode("web2")
		for _, fileSystem := range []string{"ext4", "xfs", "block"} {
			file := map[bool]string{false: "/file"}[fileSystem == "block"]
			source := s.Create(newClaim(fileSystem, fileSystem, 320))
			csitest.Must(t, csitest.WriteFile(node.Mount(source)+file, "data"))
			restored, cloned := newClaim(fileSystem+"-restored", fileSystem, 640), newClaim(fileSystem+"-cloned", fileSystem, 320)
			restored.Snapshot, cloned.Clone = s.Snapshot(source, fileSystem), source.ID
			for _, claim := range []csitest.Claim{restored, cloned} { // Each is mounted beside its source.
				v := s.Create(claim)
				csitest.ExpectFile(t, node.Mount(v)+file, "data")
				node.ExpectSize(v, claim.MiB)
				node.Unmount(v)
			}
			// The source is mounted, so the journal of this copy must be replayed.
			restored.Name, restored.Capability = fileSystem+"-readers", csitest.Capability(csitest.ReadOnlyMany, fileSystem)
			shared := s.Create(restored)
			if csitest.Must(t, node.Attach(shared)); fileSystem != "block" {
				csitest.ExpectError(t, other.Attach(shared), codes.Aborted, "is still writable on web1")
			}
			csitest.ExpectFile(t, node.Mount(shared)+file, "data")
			node.ExpectSize(shared, restored.MiB)
			csitest.Must(t, other.Attach(shared))
			node.Unmount(shared)
			csitest.ExpectFile(t, other.Mount(shared)+file, "data")
			other.Unmount(shared)

			if fileSystem != "ext4" { // A mounted ext4 needs CAP_SYS_RESOURCE; TestLabCSI grows one.
				node.Expand(source, 512)
				node.Expand(source, 512)
				node.ExpectSize(source, 512)
			}
			node.Unmount(source)
		}
	})
}

func TestCSIAccessModesAndDiscard(t *testing.T) {
	withBlockDevices(t, func(t *testing.T) {
		s := startCluster(t, 1).startCSI()
		node, other := s.StartNode("web1"), s.StartNode("web2")
		for _, fileSystem := range []string{"block", "ext4"} {
			v := s.Create(csitest.Claim{Name: fileSystem, MiB: 64, Capability: csitest.Capability(csitest.SinglePod, fileSystem), Class: unreplicated()})
			node.Mount(v)
			csitest.ExpectError(t, node.Publish(v, "second", false), codes.FailedPrecondition, "is for a single pod")
			csitest.ExpectError(t, other.Attach(v), codes.FailedPrecondition, "is in use on web1")
			_, err := s.DeleteVolume(t.Context(), &csi.DeleteVolumeRequest{VolumeId: v.ID})
			csitest.ExpectError(t, err, codes.FailedPrecondition, "is in use on web1")
			node.Unmount(v)
			s.Delete(v)
		}

		v := s.Create(newClaim("data", "ext4", 64))
		dir := node.Mount(v)
		csitest.Must(t, errors.Join(csitest.WriteFile(dir+"/file", "data"), csitest.WriteFile(dir+"/large", strings.Repeat("x", 32<<20))))
		before := allocatedBytes(t, s.Servers()[0].PoolDir())
		csitest.Must(t, errors.Join(os.Remove(dir+"/large"), execCommand("sync", "-f", dir), execCommand("fstrim", dir)))
		if freed := before - allocatedBytes(t, s.Servers()[0].PoolDir()); freed < 24<<20 {
			t.Errorf("a trim of 32 MiB frees %d bytes", freed)
		}
		node.Unmount(v)

		v.Capability = csitest.Capability(csitest.ReadOnlyMany, "ext4")
		csitest.Must(t, other.Attach(v))
		csitest.ExpectFile(t, node.Mount(v)+"/file", "data")
		if err := csitest.WriteFile(findSource(t, dir), "x"); err == nil {
			t.Error("the device of a read-only volume accepts a write")
		}
		node.Unmount(v)
	})
}

func allocatedBytes(t *testing.T, dir string) (bytes int64) {
	t.Helper()
	csitest.Must(t, filepath.WalkDir(dir, func(path string, _ fs.DirEntry, err error) error {
		var stat syscall.Stat_t
		err = errors.Join(err, syscall.Lstat(path, &stat))
		bytes += stat.Blocks * 512
		return err
	}))
	return bytes
}

// TestCSICallsSurviveKill kills a plugin at a random moment of each call, and repeats the call.
func TestCSICallsSurviveKill(t *testing.T) {
	withBlockDevices(t, func(t *testing.T) {
		random := rand.New(rand.NewPCG(testseed.Get(t), 0))
		s := startCluster(t, 1).startCSI()
		node := s.StartNode("web1")
		durations := map[string]time.Duration{}
		// The first round measures how long each call takes.
		interrupt := func(p *csitest.Plugin, name string, call func() error) {
			t.Helper()
			if limit, ok := durations[name]; ok {
				done := make(chan error)
				go func() { done <- call() }()
				<-time.After(time.Duration(random.Int64N(int64(limit))))
				p.Kill()
				<-done
				p.Start()
			}
			start := time.Now()
			csitest.Eventually(t, call)
			if durations[name] == 0 {
				durations[name] = time.Since(start)
			}
		}
		for round := range 7 {
			claim := newClaim(fmt.Sprint("claim", round), []string{"xfs", "ext4"}[round%2], 320)
			v, ctx := csitest.Volume{Capability: claim.Capability}, t.Context()
			var snapshot string
			interrupt(s.Plugin, "create", func() error {
				created, err := s.CreateVolume(ctx, claim.Request())
				v.ID = created.GetVolume().GetVolumeId()
				return err
			})
			interrupt(s.Plugin, "attach", func() error { return node.Attach(v) })
			interrupt(node.Plugin, "stage", func() error { return node.Stage(v) })
			interrupt(node.Plugin, "publish", func() error { return node.Publish(v, csitest.Pod, false) })
			csitest.Must(t, csitest.WriteFile(node.TargetPath(v, csitest.Pod)+"/file", "data"))
			interrupt(s.Plugin, "snapshot", func() error {
				created, err := s.CreateSnapshot(ctx, &csi.CreateSnapshotRequest{SourceVolumeId: v.ID, Name: claim.Name})
				snapshot = created.GetSnapshot().GetSnapshotId()
				return err
			})
			interrupt(node.Plugin, "unpublish", func() error { return node.Unpublish(v, csitest.Pod) })
			interrupt(node.Plugin, "unstage", func() error { return node.Unstage(v) })
			csitest.ExpectFile(t, node.Mount(v)+"/file", "data")
			csitest.Must(t, errors.Join(node.Unpublish(v, csitest.Pod), node.Unstage(v)))
			interrupt(s.Plugin, "detach", func() error { return node.Detach(v) })
			interrupt(s.Plugin, "delete", func() error {
				_, err := s.DeleteVolume(ctx, &csi.DeleteVolumeRequest{VolumeId: v.ID})
				return err
			})
			interrupt(s.Plugin, "delete snapshot", func() error {
				_, err := s.DeleteSnapshot(ctx, &csi.DeleteSnapshotRequest{SnapshotId: snapshot})
				return err
			})
		}
		s.Kill() // A controller collects leftovers when it starts.
		s.Controller.Start()
		csitest.Eventually(t, func() error {
			if names, relays := s.volumeNames(), node.Relays(); len(names)+len(relays) > 0 {
				return fmt.Errorf("volumes %v and relays %v remain", names, relays)
			}
			return nil
		})
	})
}

// TestAttachHereWithAnyKernel uses a loop device on FUSE where the kernel has no NBD driver.
func TestAttachHereWithAnyKernel(t *testing.T) {
	withBlockDevices(t, func(t *testing.T) {
		c, dir := startCluster(t, 1), t.TempDir()
		c.mustRun(nil, "type", "create", "large-sectors", "--format", "block", "--spec", "sector_size=4096")
		c.mustRun(nil, "volume", "create", "db", "--size", "64MiB", "--type", "large-sectors")
		attach := func() string { return strings.TrimSpace(c.runCLI("volume", "attach", "db", "--here").stdout) }
		device := attach()
		defer c.runCLI("volume", "detach", "db", "--here")
		if again := attach(); again != device || !strings.HasPrefix(device, "/dev/") {
			t.Fatalf("attached as %q, and then as %q", device, again)
		}
		csitest.ExpectFile(t, "/sys/block/"+filepath.Base(device)+"/queue/logical_block_size", "4096")
		csitest.Must(t, errors.Join(execCommand("mkfs.ext4", "-q", device), syscall.Mount(device, dir, "ext4", 0, "")))
		defer func() { _ = syscall.Unmount(dir, 0) }() // The test has done that, unless it failed.
		check := writeDuring(t, dir, "file", func() {
			c.mustSucceed(errors.Join(c.Servers()[0].Kill(), c.Revive(t.Context(), c.Servers()[0])))
		})
		c.runCLI("volume", "detach", "db", "--here").expectFailure(t, 4, "in use")
		csitest.Must(t, syscall.Unmount(dir, 0))
		c.mustRun(nil, "volume", "detach", "db", "--here")
		csitest.Must(t, syscall.Mount(attach(), dir, "ext4", 0, ""))
		check(dir)
	})
}
