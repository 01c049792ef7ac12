//go:build lab

package lio

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/netip"
	"net/url"
	"os"
	"path"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/deploy/lab/netlab"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/drivertest"
	"github.com/cairn-storage/cairn/drivers/iscsi"
)

// kernelDisk is a drivertest.Host that uses a disk of the kernel's initiator, without its cache.
type kernelDisk string

// transfer returns when ctx is done, although the kernel's request may still wait.
func (d kernelDisk) transfer(ctx context.Context, flag int, do func(file *os.File, block []byte) error) error {
	done := make(chan error, 1)
	go func() {
		file, err := os.OpenFile(string(d), flag|syscall.O_DIRECT|syscall.O_SYNC, 0)
		if err == nil {
			// The runtime aligns an allocation of this size, as O_DIRECT needs.
			err = errors.Join(do(file, make([]byte, drivertest.VolumeBlock)), file.Close())
		}
		done <- err
	}()
	select {
	case err := <-done:
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (d kernelDisk) Write(ctx context.Context, block int, with byte) error {
	return d.transfer(ctx, os.O_WRONLY, func(file *os.File, data []byte) error {
		copy(data, bytes.Repeat([]byte{with}, len(data)))
		_, err := file.WriteAt(data, int64(block*len(data)))
		return err
	})
}

func (d kernelDisk) Read(ctx context.Context, block int, want byte) (bool, error) {
	err := d.transfer(ctx, os.O_RDONLY, func(file *os.File, data []byte) error {
		if _, err := file.ReadAt(data, int64(block*len(data))); err != nil || bytes.Count(data, []byte{want}) == len(data) {
			return err
		}
		return fmt.Errorf("block %d begins with %q", block, data[:8])
	})
	return err == nil, err
}

func (d kernelDisk) Size(context.Context) (int64, error) {
	file, err := os.Open(string(d))
	if err != nil {
		return 0, err
	}
	defer file.Close()
	return file.Seek(0, io.SeekEnd)
}

// awaitDisk returns the disk whose directory in sysfs matches the pattern, once it can be opened.
// It calls scan before each attempt.
func awaitDisk(t *testing.T, pattern string, scan func()) kernelDisk {
	t.Helper()
	poll := time.NewTicker(200 * time.Millisecond)
	defer poll.Stop()
	for deadline := time.Now().Add(4 * time.Minute); time.Now().Before(deadline); <-poll.C {
		scan()
		if found, _ := filepath.Glob(pattern); len(found) > 0 {
			disk := kernelDisk("/dev/" + filepath.Base(found[0]))
			if _, err := disk.Size(t.Context()); err == nil {
				return disk
			}
		}
	}
	t.Fatalf("no disk at %s\n%s", pattern, mustRunShell(t, "dmesg | tail -n 30"))
	return ""
}

// TestLabISERConformance runs the exporter conformance suite over Soft-RoCE, with the kernel as the
// initiator.
func TestLabISERConformance(t *testing.T) {
	newBackingFile(t)
	listen := []netip.AddrPort{netip.AddrPortFrom(netlab.SoftRoCE(t), 3261)}
	startInitiator(t, "iqn.2020-01.org.example:unused")
	logins := 0
	login := func(t *testing.T, at cairn.ExportLocation, as cairn.AccessRule, secret string) (drivertest.Host, error) {
		where, err := url.Parse(at.URL)
		if err != nil {
			t.Fatal(err)
		}
		// Each interface has a session of its own.
		logins++
		node := fmt.Sprintf("iscsiadm -m node -T %s -p %s -I host%d", path.Dir(where.Path)[1:], where.Host, logins)
		options := "-n node.session.initial_login_retry_max -v 1"
		if chap := cairn.AttachmentCHAP(as.ID, secret); secret != "" {
			options += fmt.Sprintf(" -n node.session.auth.authmethod -v CHAP -n node.session.auth.username -v %s -n node.session.auth.password -v %s", chap.User, chap.Password)
		}
		mustRunShell(t, `set -e; mkdir -p /etc/iscsi/ifaces; printf 'iface.transport_name = iser\niface.initiatorname = %s\n' >/etc/iscsi/ifaces/host%d; %s -o new; %[3]s -o update %s`,
			as.Initiator, logins, node, options)
		if _, err := runShell(t, "%s --login", node); err != nil {
			return nil, err
		}
		t.Cleanup(func() { _, _ = runShell(t, "%s --logout", node) }) // A rejected host has lost its session.
		session := mustRunShell(t, "dirname $(grep -lx host%d /sys/class/iscsi_session/*/ifacename)", logins)
		mustRunShell(t, "! iscsiadm -m session | grep -v ^iser:")
		return awaitDisk(t, session+"/device/target*/*:1/block/*", func() {}), nil
	}
	drivertest.VolumeExporterConformance(t, drivertest.VolumeHarness{Protocol: cairn.ProtocolISER, Login: login, Patience: 5 * time.Minute, New: func(t *testing.T, guard drivers.Guard) drivers.Exporter {
		logger := slog.New(slog.NewTextHandler(t.Output(), nil))
		server, err := New(t.Context(), Config{Listen: listen, IsISER: true, Logger: logger})
		if err != nil {
			t.Fatal(err)
		}
		return iscsi.NewExporter(iscsi.Config{Server: server, Fabric: iscsi.ISER{}, Portals: listen, Secrets: drivertest.VolumeSecret, Guard: guard, Logger: logger})
	}})
}
