//go:build lab

package lio

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/deploy/lab/netlab"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/iscsi"
)

// startFibreChannel returns the exporter of a new process.
func startFibreChannel(t *testing.T, files Files, names ...string) (*iscsi.Exporter, error) {
	var ports []Port
	for _, name := range names {
		ports = append(ports, Port{name, fabricFCoE})
	}
	logger := slog.New(slog.NewTextHandler(t.Output(), nil))
	server, err := NewFibreChannel(ports, files, logger)
	if err != nil {
		return nil, err
	}
	targets, err := server.Recover(t.Context())
	e := iscsi.NewExporter(iscsi.Config{Server: server, Fabric: iscsi.FibreChannel{Ports: names}, Guard: allowAllGuard{}, Logger: logger})
	for _, target := range targets {
		e.Adopt(target)
	}
	return e, err
}

func newFCRule(port string, lun uint32, level cairn.AccessLevel) cairn.AccessRule {
	return cairn.AccessRule{Kind: cairn.AccessHost, Initiator: port, LUN: lun, Level: level}
}

// TestLabFibreChannelAccess checks which of two kernel initiators can use a volume over FCoE, while
// its rules change and its exporter restarts.
func TestLabFibreChannelAccess(t *testing.T) {
	spec, ports := newVolume(t), netlab.FCoE(t, 3)
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatalf("%v\n%s", err, mustRunShell(t, "dmesg | tail -n 30"))
		}
	}
	// Suspending this device keeps a request in progress.
	mustRunShell(t, `dmsetup create volume --table "0 131072 linear $(losetup -f --show %s) 0"`, spec.Root)
	spec.Root = "/dev/mapper/volume"
	e, err := startFibreChannel(t, nil, ports[0].Name)
	must(err)
	export := func(rules ...cairn.AccessRule) error {
		spec.Rules = rules
		_, err := e.Export(ctx, spec)
		return err
	}
	restart := func() {
		e, err = startFibreChannel(t, nil, ports[0].Name)
		must(err)
	}
	findDisk := func(port netlab.FCPort, lun uint32) kernelDisk {
		return awaitDisk(t, port.DiskPattern(lun), func() { port.Scan(t, lun) })
	}
	// tryWrite bypasses the host's own write protection.
	tryWrite := func(d kernelDisk) error {
		_, err := runShell(t, "sg_turs %s; sg_raw --readonly -s 512 -i /bin/sh %[1]s 2a 00 00 00 00 00 00 00 01 00", d)
		return err
	}
	expectCutOff := func(d kernelDisk) {
		t.Helper()
		if _, err := d.Read(ctx, 1, 'a'); err == nil || tryWrite(d) == nil {
			t.Errorf("%s: a host without a rule can read or write", d)
		}
	}
	writer, reader := newFCRule(ports[1].Name, 7, cairn.AccessRW), newFCRule(ports[2].Name, 255, cairn.AccessRO)
	must(export(writer, reader))
	for _, port := range ports {
		port.Enable(t)
	}
	one, two := findDisk(ports[1], 7), findDisk(ports[2], 255)
	must(errors.Join(one.Write(ctx, 1, 'a'), tryWrite(one)))
	_, err = two.Read(ctx, 1, 'a')
	must(err)
	if err := tryWrite(two); err == nil || !strings.Contains(err.Error(), "Write protected") {
		t.Errorf("write of a read-only host: %v", err)
	}
	if got := mustRunShell(t, "sg_luns --readonly -q %s", two); strings.Contains(got, "0007") {
		t.Errorf("a host sees the LUN of another one: %s", got)
	}

	// The writer must see no error while the other host is detached during a restart.
	busy, stop := context.WithCancel(ctx)
	failed := make(chan error, 1)
	go func() {
		var err error
		for err == nil && busy.Err() == nil {
			err = one.Write(ctx, 2, 'b')
		}
		failed <- err
	}()
	restart()
	must(export(writer))
	expectCutOff(two)
	if _, err := e.Quiesce(ctx, spec.ID); !errors.Is(err, cairn.ErrNotSupported) {
		t.Errorf("Quiesce() = %v, want a rejection", err)
	}
	must(export(writer, reader))
	stop()
	must(<-failed)
	_, err = two.Read(ctx, 2, 'b')
	must(err)

	// A detach ends only after the host's last request.
	mustRunShell(t, "dmsetup suspend volume")
	go func() { failed <- one.Write(ctx, 3, 'c') }()
	mustRunShell(t, "until [ $(awk '{print $2}' /sys/block/%s/inflight) != 0 ]; do sleep 0.1; done; sleep 1", strings.TrimPrefix(string(one), "/dev/"))
	detached := make(chan error, 1)
	go func() { detached <- export(reader) }()
	select {
	case err := <-detached:
		t.Fatalf("a host was detached during its write: %v", err)
	case <-time.After(2 * time.Second):
	}
	mustRunShell(t, "dmsetup resume volume")
	must(<-detached)
	<-failed // The write's flush may already be rejected.
	expectCutOff(one)

	// The next process can remove an export that it never made.
	restart()
	must(e.Fence(ctx, spec.ID.Replica, spec.Epoch+1))
	expectCutOff(two)
	mustRunShell(t, "dmsetup remove --retry volume")
}

// TestLabFibreChannelRecoversIfStoppedAtAnyCall interrupts a series of changes at each call to
// configfs. The next process must reach exactly the mappings of its own rules.
func TestLabFibreChannelRecoversIfStoppedAtAnyCall(t *testing.T) {
	const port, one, two = "2000000000000001", "2000000000000002", "2000000000000003"
	spec := newVolume(t)
	mustRunShell(t, "modprobe tcm_fc")
	export := func(e *iscsi.Exporter, rules ...cairn.AccessRule) error {
		spec.Rules = rules
		_, err := e.Export(t.Context(), spec)
		return err
	}
	acls := fmt.Sprintf("%s/%s/acls/", root, Port{port, fabricFCoE}.group())
	for call, isComplete := 1, false; !isComplete; call++ {
		e, err := startFibreChannel(t, &crashingFiles{Files: root, failFrom: call}, port)
		for _, rules := range [][]cairn.AccessRule{{newFCRule(one, 1, cairn.AccessRW), newFCRule(two, 2, cairn.AccessRO)}, nil} {
			if err == nil {
				err = export(e, rules...)
			}
		}
		isComplete = err == nil
		if e, err = startFibreChannel(t, nil, port); err == nil {
			err = export(e, newFCRule(two, 2, cairn.AccessRO))
		}
		if err != nil {
			t.Fatalf("after call %d: %v", call, err)
		}
		var got []string
		for _, name := range []string{withColons(one) + "/lun_1/disk/alua_tg_pt_offline", withColons(two) + "/lun_2/disk/alua_tg_pt_offline", withColons(two) + "/lun_2/write_protect"} {
			text, _ := os.ReadFile(acls + name) // The first must be missing.
			got = append(got, string(text))
		}
		if !slices.Equal(got, []string{"", "0\n", "1\n"}) {
			t.Fatalf("after call %d: got %q", call, got)
		}
		err = e.Unexport(t.Context(), drivers.ExportID{Replica: spec.ID.Replica})
		if disks, _ := root.List(fcHBAs()[0]); err != nil || len(disks) > 0 {
			t.Fatalf("after call %d: Unexport leaves %v, %v", call, disks, err)
		}
	}
}
