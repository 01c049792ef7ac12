//go:build lab

package lvm_test

import (
	"bytes"
	"context"
	"errors"
	"io"
	"log/slog"
	"net"
	"os"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/lvm"
	"github.com/cairn-storage/cairn/drivers/nbd"
	"github.com/cairn-storage/cairn/drivers/tool"
)

// allowAllGuard is a drivers.Guard that permits serving every replica.
type allowAllGuard struct{}

func (allowAllGuard) Check(cairn.ReplicaID, uint64) error { return nil }

// nbdClient drives the kernel's NBD client against a volume that the exporter serves.
type nbdClient struct {
	*testing.T
	m    machine
	e    *nbd.Exporter
	port string
	pool *lvm.Pool
}

const (
	nbdDisk = "/dev/nbd0"
	secret  = "w-Secret_1"
)

// TestLabNBDWritesReachLogicalVolume writes to a volume over NBD, as a host does, and checks that
// writes, discards and resizes reach the logical volume.
func TestLabNBDWritesReachLogicalVolume(t *testing.T) {
	m := newLabMachine(t)
	_, err := m.Run(t.Context(), tool.Cmd{Name: "modprobe", Args: []string{"nbd"}})
	must(t, err)
	p, err := lvm.Open(t.Context(), storage{m}.poolConfig(nil))
	must(t, err)
	t.Cleanup(func() { must(t, p.Close()) })
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	port := listener.Addr().(*net.TCPAddr).Port
	e, err := nbd.New(nbd.Config{Host: "127.0.0.1", Port: port, Plain: true, Guard: allowAllGuard{}, Logger: slog.New(slog.DiscardHandler)})
	must(t, err)
	ctx, cancel := context.WithCancel(context.Background())
	ended := make(chan error, 1)
	go func() { ended <- e.Serve(ctx, listener) }()
	t.Cleanup(func() {
		must(t, e.Unexport(context.Background(), drivers.ExportID{Replica: "r1"}))
		cancel()
		<-ended
	})

	d := &nbdClient{T: t, m: m, e: e, port: strconv.Itoa(port), pool: p}
	// The small size is not a multiple of the extent size, so LVM rounds it up.
	const small, large = 10<<20 + 4096, 40 << 20
	_, err = p.Create(t.Context(), drivers.CreateSpec{ID: "r1", Epoch: 1, Size: small, Format: cairn.FormatBlock})
	must(t, err)
	d.attach(small)
	d.writeAndVerify(small-4096, bytes.Repeat([]byte("end\n"), 1024))
	d.writeAndVerify(0, bytes.Repeat([]byte("begin\n"), 200_000))
	d.runCommand("blkdiscard", "-o", "0", "-l", "65536", nbdDisk)
	d.checkContents(0, make([]byte, 65536))
	d.runCommand("blkdiscard", "-z", "-o", "65536", "-l", "4096", nbdDisk)
	d.checkContents(65536, make([]byte, 4096))
	d.detach()

	must(t, p.Resize(t.Context(), "r1", 1, large)) // Resize while the volume is exported.
	d.attach(large)
	d.checkContents(small-4096, bytes.Repeat([]byte("end\n"), 1024))
	d.checkContents(small, make([]byte, large-small))
	d.writeAndVerify(large-4096, bytes.Repeat([]byte("new\n"), 1024))
	_, err = p.CreateSnapshot(t.Context(), "r1", 1, "s1")
	must(t, err)
	d.writeAndVerify(large-4096, bytes.Repeat([]byte("odd\n"), 1024))
	d.detach()

	if err := p.Revert(t.Context(), "r1", 1, "s1"); !errors.Is(err, cairn.ErrInUse) {
		t.Errorf("Revert of a volume that is served: %v; want cairn.ErrInUse", err)
	}
	must(t, e.Unexport(t.Context(), drivers.ExportID{Replica: "r1"}))
	must(t, p.Revert(t.Context(), "r1", 1, "s1"))
	d.attach(large)
	d.checkContents(large-4096, bytes.Repeat([]byte("new\n"), 1024))

	// Open must fail without configured disks: the volume group is on a loop device, which disk
	// discovery skips.
	config := storage{m}.poolConfig(nil)
	config.Disks = nil
	if _, err := lvm.Open(t.Context(), config); !errors.Is(err, cairn.ErrUnavailable) || !strings.Contains(err.Error(), "pool.lvm.disks") {
		t.Errorf("Open without configured disks = %v, want an error that asks for them", err)
	}

	// Simulate an LVM command that was killed during a snapshot. Users of the volume hang until the
	// next server opens the pool.
	d.runCommand("dmsetup", "suspend", strings.ReplaceAll(m.group, "-", "--")+"-r1")
	next, err := lvm.Open(t.Context(), storage{m}.poolConfig(nil))
	must(t, err)
	d.writeAndVerify(0, []byte("goes on"))
	must(t, next.Close())
	d.detach()
}

func (d *nbdClient) runCommand(name string, args ...string) string {
	d.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Minute)
	defer cancel()
	result, err := d.m.Run(ctx, tool.Cmd{Name: name, Args: args})
	must(d.T, err)
	return strings.TrimSpace(string(result.Stdout))
}

// attach exports the volume with its current size and connects the kernel's client to it.
func (d *nbdClient) attach(size int64) {
	d.Helper()
	object, err := d.pool.Stat(d.Context(), "r1")
	must(d.T, err)
	_, err = d.e.Export(d.Context(), drivers.ExportSpec{
		ID: drivers.ExportID{Replica: "r1"}, Share: "db", Epoch: 1, Size: object.Size, Root: object.Root,
		Rules: []cairn.AccessRule{{
			ID: "rule", Kind: cairn.AccessUser, Who: "writer", Level: cairn.AccessRW, State: cairn.RuleActive, Secret: cairn.HashSecret([]byte("salt"), secret),
		}},
	})
	must(d.T, err)
	d.runCommand("nbd-client", "127.0.0.1", d.port, nbdDisk, "-name", "db/"+secret)
	if got := d.runCommand("blockdev", "--getsize64", nbdDisk); got != strconv.FormatInt(size, 10) {
		d.Errorf("the disk has %s bytes; want %d", got, size)
	}
}

func (d *nbdClient) detach() {
	d.Helper()
	d.runCommand("nbd-client", "-d", nbdDisk)
}

func (d *nbdClient) writeAndVerify(at int64, data []byte) {
	d.Helper()
	f, err := os.OpenFile(nbdDisk, os.O_RDWR, 0)
	must(d.T, err)
	_, err = f.WriteAt(data, at)
	must(d.T, errors.Join(err, f.Sync(), f.Close()))
	d.checkContents(at, data)
}

func (d *nbdClient) checkContents(at int64, want []byte) {
	d.Helper()
	f, err := os.Open(nbdDisk)
	must(d.T, err)
	defer f.Close()
	got := make([]byte, len(want))
	if _, err := io.ReadFull(io.NewSectionReader(f, at, int64(len(want))), got); err != nil || !bytes.Equal(got, want) {
		d.Errorf("at %d the disk holds %.20q, %v; want %.20q", at, got, err, want)
	}
}
