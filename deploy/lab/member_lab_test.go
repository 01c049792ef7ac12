//go:build lab

package lab_test

import (
	"encoding/binary"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/rpc/client"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// member is a share or volume in the group, with the functions that the guest uses to write records
// to it.
type member struct {
	node, driver string
	protocol     cairn.Protocol

	replica string
	write   func(n int64) error // writes record n and waits for the acknowledgement
	release func()              // unmounts the share or detaches the volume
}

func (m *member) isVolume() bool { return m.protocol.Traits().Format == cairn.FormatBlock }

func (m *member) name() string { return fmt.Sprintf("%s-%s-%s", m.node, m.driver, m.protocol) }

// qualifiedName returns the name by which a group refers to the member.
func (m *member) qualifiedName() string {
	if m.isVolume() {
		return "volume/" + m.name()
	}
	return "share/" + m.name()
}

// shareTypeName returns the name of the share type for a driver and a format.
func shareTypeName(driver string, format cairn.Format) string { return driver + "-" + string(format) }

// createMember creates the share or volume, and mounts or attaches it in the guest.
func (g *group) createMember(api *client.Client, m *member) {
	g.Helper()
	created, err := api.Shares().CreateShare(g.Context(), &cairnv1.CreateShareRequest{
		Name: m.name(), Size: 16 << 20, Type: shareTypeName(m.driver, m.protocol.Traits().Format), Protocol: string(m.protocol), Zone: "zone-" + m.node,
	})
	mustSucceed(g.T, err)
	id := created.GetShare().GetId()
	if !m.isVolume() {
		_, err := api.Access().AllowAccess(g.Context(), &cairnv1.AllowAccessRequest{Target: &cairnv1.AccessTarget{Share: id}, Kind: "ip", Who: "10.77.0.0/24", Level: "rw"})
		mustSucceed(g.T, err)
	}
	mustSucceed(g.T, g.cluster.AwaitServed(g.Context(), id))
	fetched, err := api.Shares().GetShare(g.Context(), &cairnv1.GetShareRequest{Share: id})
	mustSucceed(g.T, err)
	m.replica = fetched.GetShare().GetReplicas()[0].GetId()
	if m.isVolume() {
		g.attachVolume(m)
	} else {
		g.mountShare(m, fetched.GetShare().GetLocations()[0].GetUrl())
	}
}

// mountShare mounts the share and sets m.write to store each record as a file. The file is on the
// server's disk once it is closed.
func (g *group) mountShare(m *member, location string) {
	g.Helper()
	dir := g.TempDir()
	runCommand(g.T, "mount", "-t", "nfs4", location, dir)
	g.Cleanup(func() {
		// Force the unmount, or the next access would hang on the stopped server.
		if g.Failed() {
			runCommand(g.T, "umount", "-f", "-l", dir)
		}
	})
	m.release = func() { runCommand(g.T, "umount", dir) }
	m.write = func(n int64) error { return createFileSync(filepath.Join(dir, strconv.FormatInt(n, 10))) }
}

const recordSize = 4096

// attachVolume attaches the volume and sets m.write to append records with O_DIRECT and without a
// flush. Only the acknowledgement orders the writes.
func (g *group) attachVolume(m *member) {
	g.Helper()
	disk, err := os.OpenFile(strings.TrimSpace(g.runCLI("volume", "attach", m.name(), "--here", "--timeout", "5m")), os.O_WRONLY|syscall.O_DIRECT, 0)
	mustSucceed(g.T, err)
	// O_DIRECT requires an aligned buffer.
	record, err := unix.Mmap(-1, 0, recordSize, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_PRIVATE|unix.MAP_ANON)
	mustSucceed(g.T, err)
	m.release = func() {
		mustSucceed(g.T, disk.Close())
		g.runCLI("volume", "detach", m.name(), "--here", "--timeout", "5m")
	}
	m.write = func(n int64) error {
		binary.BigEndian.PutUint64(record, uint64(n))
		_, err := disk.Write(record)
		return err
	}
}

// readVolumeRecords returns the record numbers stored in a volume.
func (g *group) readVolumeRecords(path string) (records []int64) {
	g.Helper()
	disk, err := os.ReadFile(path)
	mustSucceed(g.T, err)
	for ; len(disk) >= recordSize; disk = disk[recordSize:] {
		if n := binary.BigEndian.Uint64(disk); n != 0 {
			records = append(records, int64(n))
		}
	}
	return records
}

// recordsFromFileNames returns the record numbers of a share, which are the names of its files.
func recordsFromFileNames(files []fs.DirEntry) (records []int64) {
	for _, file := range files {
		if n, err := strconv.ParseInt(file.Name(), 10, 64); err == nil {
			records = append(records, n)
		}
	}
	return records
}

// writer writes numbered records to the group's shares and volumes in turn. It waits for each
// acknowledgement before the next write. When restarted, it continues with the next number.
type writer struct {
	written  atomic.Int64
	stopping chan struct{}
	stopped  chan error
}

func (w *writer) startWriting(members []*member) {
	w.stopping, w.stopped = make(chan struct{}), make(chan error, 1)
	go func() { w.stopped <- w.writeRecords(members) }()
}

// stopWriting stops the writer and returns the error of a failed write, if any.
func (w *writer) stopWriting() error {
	close(w.stopping)
	return <-w.stopped
}

func (w *writer) writeRecords(members []*member) error {
	for n := w.written.Load() + 1; ; n++ {
		select {
		case <-w.stopping:
			return nil
		default:
		}
		m := members[n%int64(len(members))]
		if err := m.write(n); err != nil {
			return fmt.Errorf("record %d, to %s: %w", n, m.name(), err)
		}
		w.written.Store(n)
	}
}
