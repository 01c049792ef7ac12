package takeover_test

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/chaos/local"
	"github.com/cairn-storage/cairn/cmd/cairn/internal/takeover"
	"github.com/cairn-storage/cairn/cmd/cairn/node"
	"github.com/cairn-storage/cairn/deploy/lab/oldcloud"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/lvm"
	"github.com/cairn-storage/cairn/drivers/lvmsim"
	"github.com/cairn-storage/cairn/drivers/sim"
	"github.com/cairn-storage/cairn/drivers/tool"
	"github.com/cairn-storage/cairn/drivers/zfs"
	"github.com/cairn-storage/cairn/rpc/client"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

const gib = 1 << 30

// fixture is an old cloud whose back ends are stopped, and a real node on simulators that contain
// the cloud's datasets and logical volumes.
type fixture struct {
	*testing.T
	old *oldcloud.Cloud
	zfs *sim.ZFS
	lvm *lvmsim.LVM
	api *client.Client

	cluster      takeover.Cluster
	newSuccessor func() *oldcloud.Successor

	afterListing func() // may be nil
	notes        string // of the last run
	failsRenames atomic.Bool
}

// lvmRunner is the simulator, whose lvrename fails on request.
type lvmRunner struct {
	*lvmsim.LVM
	failsRenames *atomic.Bool
}

func (l lvmRunner) Run(ctx context.Context, c tool.Cmd) (tool.Result, error) {
	if c.Name == "lvrename" && l.failsRenames.Load() {
		return tool.Result{}, errors.New("metadata is read-only")
	}
	return l.LVM.Run(ctx, c)
}

const poolConfig = `
[openstack]
[[pool]]
name = "tank"
driver = "zfs"
zfs = { dataset = "tank" }
[[pool]]
name = "thin"
driver = "lvm"
lvm = { volume_group = "vg", thin_pool = "pool" }
[[pool]]
name = "thick"
driver = "lvm"
lvm = { volume_group = "vg" }
`

func newFixture(t *testing.T) *fixture {
	t.Parallel()
	f := &fixture{T: t, old: newStoppedCloud(t)}
	var err error
	f.zfs, err = sim.NewZFS(t.TempDir(), sim.Pool{Name: "tank", Size: 64 * gib})
	f.must(err)
	f.lvm, err = lvmsim.New(t.TempDir(), lvmsim.Group{Name: "vg", Disks: []string{"/dev/sdb"}, Size: 9*gib + gib/2, Pool: "pool", PoolSize: 8 * gib})
	f.must(err)
	dataset, volume := "tank/"+oldcloud.Dataset, "volume-"+oldcloud.Volume
	for _, line := range []string{
		"zfs create -o quota=1G " + dataset, "zfs create -o quota=1G tank/" + oldcloud.PlainDataset,
		"zfs snapshot " + dataset + "@" + oldcloud.OlderTag, "zfs snapshot " + dataset + "@" + oldcloud.NewerTag,
		"lvcreate -y -W n -V 1073741824b --thinpool pool -n " + volume + " vg",
		"lvcreate -y -s -k y -p rw -n _snapshot-" + oldcloud.OlderVolumeSnapshot + " vg/" + volume,
		"lvcreate -y -s -k y -p rw -n _snapshot-" + oldcloud.NewerVolumeSnapshot + " vg/" + volume,
		"lvcreate -y -s -k n -p rw -n " + oldcloud.CloneName + " vg/" + volume,
		"lvcreate -y -W y -L 1073741824b -n volume-" + oldcloud.ThickVolume + " vg",
	} {
		f.runTool(line)
	}
	f.startNode()
	_, err = f.api.Types().CreateType(t.Context(), &pb.CreateTypeRequest{Type: &pb.ShareType{Name: oldcloud.ShareType, Specs: map[string]string{"snapshot_support": "true"}}})
	f.must(err)
	return f
}

func newStoppedCloud(t *testing.T) *oldcloud.Cloud {
	old := oldcloud.New(t)
	old.StopBackends()
	return old
}

func (f *fixture) must(err error) {
	f.Helper()
	if err != nil {
		f.Fatal(err)
	}
}

func (f *fixture) runTool(line string) string {
	f.Helper()
	words := strings.Fields(line)
	var runner tool.Runner = f.zfs
	if words[0] != "zfs" {
		runner, words = f.lvm, append([]string{words[0], "--devices", "/dev/sdb"}, words[1:]...)
	}
	result, err := runner.Run(f.Context(), tool.Cmd{Name: words[0], Args: words[1:]})
	f.must(err)
	return string(result.Stdout)
}

func (f *fixture) openPool(ctx context.Context, id cairn.PoolID, c node.PoolConfig, _ bool, logger *slog.Logger) (drivers.Pool, error) {
	if c.ZFS != nil {
		p, err := zfs.Open(ctx, zfs.Config{Dataset: "tank", PoolID: id, Runner: f.zfs, Logger: logger})
		return webDAVPool{p, f.TempDir()}, err
	}
	config := lvm.Config{Group: "vg", ThinPool: c.LVM.ThinPool, Disks: []string{"/dev/sdb"}, PoolID: id, Runner: lvmRunner{f.lvm, &f.failsRenames}, Logger: logger}
	if config.ThinPool != "" {
		p, err := lvm.Open(ctx, config)
		return thinPool{p}, err
	}
	p, err := lvm.OpenThick(ctx, config)
	return thickPool{p}, err
}

// webDAVPool lets WebDAV stand in for NFS, which needs a server.
type webDAVPool struct {
	*zfs.Pool
	staging string
}

func (p webDAVPool) Info(ctx context.Context) (drivers.Info, error) {
	info, err := p.Pool.Info(ctx)
	info.Layout = drivers.LayoutDirectory
	return info, err
}

func (p webDAVPool) Stat(ctx context.Context, id cairn.ReplicaID) (drivers.Object, error) {
	object, err := p.Pool.Stat(ctx, id)
	object.Staging = p.staging
	return object, err
}

// thinPool and thickPool do not depend on this machine's kernel modules.
type (
	thinPool  struct{ *lvm.Pool }
	thickPool struct{ *lvm.Thick }
)

func (p thinPool) Info(ctx context.Context) (drivers.Info, error) {
	return lackNothing(p.Pool.Info(ctx))
}
func (p thickPool) Info(ctx context.Context) (drivers.Info, error) {
	return lackNothing(p.Thick.Info(ctx))
}

func lackNothing(info drivers.Info, err error) (drivers.Info, error) {
	info.Lacks = nil
	return info, err
}

func (f *fixture) startNode() {
	layout, err := local.New(local.Config{Dir: f.TempDir()})
	f.must(err)
	server, err := layout.Prepare()
	f.must(err)
	text, err := os.ReadFile(server.File)
	f.must(err)
	config, err := node.ParseConfig(append(text, poolConfig...))
	f.must(err)
	bundle, err := node.InitCluster(config, "test", 1)
	f.must(err)
	credentials, err := client.ParseConfig(bundle)
	f.must(err)

	open := node.Drivers()
	open[node.DriverZFS], open[node.DriverLVM] = f.openPool, f.openPool
	ctx, stop := context.WithCancel(context.Background())
	f.Cleanup(stop)
	n, err := node.Open(ctx, config, open, slog.New(slog.NewTextHandler(f.Output(), &slog.HandlerOptions{Level: slog.LevelError})))
	f.must(err)
	done := make(chan error)
	go func() { done <- n.Serve(ctx) }()
	f.Cleanup(func() {
		stop()
		if err := <-done; err != nil && !errors.Is(err, context.Canceled) {
			f.Error(err)
		}
	})

	f.api, err = client.Dial(credentials)
	f.must(err)
	f.Cleanup(func() { f.must(f.api.Close()) })
	f.cluster = takeover.NewCluster(f.api)
	f.newSuccessor = func() *oldcloud.Successor { return oldcloud.NewSuccessor(f.T, f.api, credentials.CA, config.HTTP) }
	waitCtx, cancel := context.WithTimeout(ctx, 2*time.Minute)
	defer cancel()
	f.must(local.Await(waitCtx, "the pools", func(ctx context.Context) (bool, error) {
		pools, err := f.api.Pools().ListPools(ctx, &pb.ListPoolsRequest{})
		return len(pools.GetPools()) == len(config.Pools), err
	}))
}

func cloudOf(env map[string]string) takeover.Cloud {
	return takeover.Cloud{Getenv: func(key string) string { return env[key] }}
}

// run takes over from "manila" or "cinder", and returns the report.
func (f *fixture) run(service string, o takeover.Options) (string, error) {
	var report strings.Builder
	f.notes = ""
	o.Report, o.Note = func(line string) { report.WriteString(line + "\n") }, func(line string) { f.notes += line + "\n" }
	read := func(ctx context.Context) (*takeover.Source, error) {
		return takeover.ReadCinder(ctx, cloudOf(f.old.Env()))
	}
	hosts := map[string]string{oldcloud.ThinHost: "n1/thin", oldcloud.ThickHost: "n1/thick"}
	if service == "manila" {
		read, hosts = f.readManila, map[string]string{oldcloud.ManilaHost: "n1/tank"}
	}
	if o.Hosts == nil {
		o.Hosts = hosts
	}
	err := takeover.Run(f.Context(), f.cluster, func(ctx context.Context) (*takeover.Source, error) {
		if f.afterListing != nil {
			defer f.afterListing()
		}
		return read(ctx)
	}, o)
	return report.String(), err
}

// readManila changes the protocol of the shares. The lab's test uses NFS.
func (f *fixture) readManila(ctx context.Context) (*takeover.Source, error) {
	source, err := takeover.ReadManila(ctx, cloudOf(f.old.Env()), []string{oldcloud.ManilaHost})
	if err != nil {
		return nil, err
	}
	for _, r := range source.Resources {
		r.Protocol = cairn.ProtocolWebDAV
	}
	return source, nil
}

func (f *fixture) mustRun(service string, o takeover.Options) string {
	f.Helper()
	report, err := f.run(service, o)
	if err != nil {
		f.Fatalf("%v\n%s", err, report)
	}
	return report
}

// describe returns the names of all objects in the pools, and the cluster's projects.
func (f *fixture) describe() string {
	f.Helper()
	text := ""
	for _, pool := range []string{"n1/tank", "n1/thin"} {
		objects, err := f.api.Pools().ListPoolObjects(f.Context(), &pb.ListPoolObjectsRequest{Pool: pool})
		f.must(err)
		for _, o := range objects.GetObjects() {
			text += o.GetName() + "\n"
		}
	}
	projects, err := f.api.Projects().ListProjects(f.Context(), &pb.ListProjectsRequest{})
	f.must(err)
	for _, p := range projects.GetProjects() {
		text += p.GetName() + "\n"
	}
	return text
}
