//go:build lab

package lio

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/deploy/lab/netlab"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/drivertest"
	"github.com/cairn-storage/cairn/drivers/iscsi"
)

// startFibreChannel returns the exporter of a new process. With the real configfs, it admits hosts.
func startFibreChannel(t *testing.T, files Files, guard drivers.Guard, port string) (*iscsi.Exporter, error) {
	logger := slog.New(slog.NewTextHandler(t.Output(), nil))
	server, err := NewFibreChannel([]Port{{port, fabricFCoE}}, files, logger)
	if err != nil {
		return nil, err
	}
	targets, err := server.Recover(t.Context())
	e := iscsi.NewExporter(iscsi.Config{Server: server, Fabric: iscsi.FibreChannel{Ports: []string{port}}, Guard: guard, Logger: logger})
	for _, target := range targets {
		e.Adopt(target)
	}
	if files == nil {
		server.StartAdmitting(func(err error) {
			if err != nil {
				t.Log(err)
			}
		})
		t.Cleanup(func() { _ = e.Close() }) // It cannot fail.
	}
	return e, err
}

func newFCRule(port string, lun uint32, level cairn.AccessLevel) cairn.AccessRule {
	return cairn.AccessRule{Kind: cairn.AccessHost, Initiator: port, LUN: lun, Level: level}
}

// TestLabFibreChannelConformance runs the exporter conformance suite over FCoE, with the kernel as
// the initiator.
func TestLabFibreChannelConformance(t *testing.T) {
	spec, ports := newVolume(t), netlab.FCoE(t, 3)
	hosts, luns := map[string]netlab.FCPort{"web1": ports[1], "web2": ports[2]}, map[string]uint32{"web1": 1, "web2": 256}
	newRule := func(host string, level cairn.AccessLevel) cairn.AccessRule {
		rule := drivertest.VolumeRule(host, level)
		rule.Initiator, rule.LUN = hosts[host].Name, luns[host]
		return rule
	}
	newExporter := func(t *testing.T, guard drivers.Guard) drivers.Exporter {
		e, err := startFibreChannel(t, nil, guard, ports[0].Name)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() {
			specs, err := e.Exports(t.Context())
			for _, spec := range specs {
				err = errors.Join(err, e.Unexport(context.WithoutCancel(t.Context()), spec.ID))
			}
			if err != nil {
				t.Error(err)
			}
			mustRunShell(t, "for disk in /sys/class/scsi_disk/*/device/delete; do [ ! -e $disk ] || echo 1 >$disk; done")
		})
		return e
	}
	// A port logs in once for all volumes, so the suite's login is a scan.
	login := func(t *testing.T, _ cairn.ExportLocation, as cairn.AccessRule, _ string) (drivertest.Host, error) {
		port := ports[slices.IndexFunc(ports, func(p netlab.FCPort) bool { return p.Name == as.Initiator })]
		port.Scan(t, as.LUN)
		if found, _ := filepath.Glob(strings.TrimSuffix(port.DiskPattern(as.LUN), "/block/*")); len(found) == 0 {
			return nil, errors.New("the scan found no disk")
		}
		// A disk that the host has retained may no longer respond, or have another size.
		if _, err := runShell(t, `until [ -e %s ]; do sleep 0.1; done; cd -P %[1]s/device
			udevadm settle; disk=/dev/$(ls block); sg_turs $disk
			sg_raw --readonly -r 512 -o /dev/null $disk 28 00 00 00 00 00 00 00 01 00 && echo 1 >rescan`, port.DiskPattern(as.LUN)); err != nil {
			return nil, err
		}
		return awaitDisk(t, port.DiskPattern(as.LUN), func() {}), nil
	}
	if !t.Run("the ports log in", func(t *testing.T) {
		spec.Rules = []cairn.AccessRule{newRule("web1", cairn.AccessRW), newRule("web2", cairn.AccessRW)}
		if _, err := newExporter(t, allowAllGuard{}).Export(t.Context(), spec); err != nil {
			t.Fatal(err)
		}
		for _, port := range ports {
			port.Enable(t)
		}
		for name, port := range hosts {
			awaitDisk(t, port.DiskPattern(luns[name]), func() {})
		}
	}) {
		return
	}
	drivertest.VolumeExporterConformance(t, drivertest.VolumeHarness{New: newExporter, Login: login, Rule: newRule, Protocol: cairn.ProtocolFC, Patience: 5 * time.Minute})
}

// TestLabFCoEAdmitsRejectedHosts lets two hosts join the fabric before their first attachments, while
// a third one writes. Then the node reboots. The port with the higher name starts a login, so the
// node's is between theirs.
func TestLabFCoEAdmitsRejectedHosts(t *testing.T) {
	spec, ports := newVolume(t), netlab.FCoE(t, 4)
	node, writer, late := ports[1], ports[3], []netlab.FCPort{ports[0], ports[2]}
	e, err := startFibreChannel(t, nil, allowAllGuard{}, node.Name)
	if err != nil {
		t.Fatal(err)
	}
	spec.Rules = nil
	attach := func(host netlab.FCPort) {
		spec.Rules = append(spec.Rules, newFCRule(host.Name, 1, cairn.AccessRW))
		if _, err := e.Export(t.Context(), spec); err != nil {
			t.Fatal(err)
		}
	}
	attach(writer)
	for _, port := range ports {
		port.Enable(t)
	}
	disk := awaitDisk(t, writer.DiskPattern(1), func() {})
	write := func() {
		ctx, cancel := context.WithTimeout(t.Context(), 15*time.Second)
		defer cancel()
		if err := disk.Write(ctx, 1, 'a'); err != nil {
			t.Fatalf("write of another host: %v", err)
		}
	}
	for _, host := range late {
		host.AwaitRejection(t, node)
	}
	// One host is attached while it is rejected, and the other when it has been admitted.
	attach(late[0])
	awaitDisk(t, late[0].DiskPattern(1), write)
	late[1].AwaitTarget(t, node)
	attach(late[1])
	late[1].Scan(t, 1)
	if _, err := awaitDisk(t, late[1].DiskPattern(1), write).Read(t.Context(), 1, 'a'); err != nil {
		t.Error(err)
	}

	// The end of either timeout makes a host abandon a login. multipathd sets the shorter one.
	mustRunShell(t, "udevadm settle")
	for _, host := range late {
		mustRunShell(t, "echo 5 | tee $(realpath %s)/../../../../fc_remote_ports/*/fast_io_fail_tmo", host.DiskPattern(1))
	}
	if err := e.Close(); err != nil {
		t.Fatal(err)
	}
	node.Reboot(t)
	hosts := append(late, writer)
	// Only the node's view is reliable. A host that logs in again after a rejected ADISC still shows
	// the roles of its earlier login.
	for _, host := range hosts {
		node.AwaitRejection(t, host)
	}
	if e, err = startFibreChannel(t, nil, allowAllGuard{}, node.Name); err == nil {
		_, err = e.Export(t.Context(), spec)
	}
	if err != nil {
		t.Fatal(err)
	}
	// Another process completes the admission.
	mustRunShell(t, "until nft list ruleset | grep -q expires; do sleep 1; done")
	if err = e.Close(); err == nil {
		_, err = startFibreChannel(t, nil, allowAllGuard{}, node.Name)
	}
	if err != nil {
		t.Fatal(err)
	}
	for _, host := range hosts {
		host.AwaitTarget(t, node)
		if _, err := awaitDisk(t, host.DiskPattern(1), func() {}).Read(t.Context(), 1, 'a'); err != nil {
			t.Errorf("after a reboot: %v", err)
		}
	}
}

// TestLabFCoEFindsStalledLogin drops all FCoE frames of one of two hosts, but not its beacons.
func TestLabFCoEFindsStalledLogin(t *testing.T) {
	ports, sys, listeners := netlab.FCoE(t, 3), os.DirFS("/sys"), make(beaconListeners)
	defer listeners.close()
	mustRunShell(t, `nft 'table netdev stall { chain frames { type filter hook ingress device fc0 priority 0; ether saddr 0e:fd:00:00:0f:01 ether type 0x8906 drop; }; }'`)
	for _, port := range ports {
		port.Enable(t)
	}
	ports[0].AwaitRejection(t, ports[2])
	controllers, err := findControllers(sys)
	if err != nil {
		t.Fatal(err)
	}
	poll := time.NewTicker(admissionInterval)
	defer poll.Stop()
	var stalled []portID
	for deadline := time.Now().Add(4 * time.Minute); len(stalled) < 2 && time.Now().Before(deadline); <-poll.C {
		found, err := listeners.restartStalledLogins(sys, controllers[0])
		if err != nil {
			t.Fatal(err)
		}
		stalled = append(stalled, found...)
	}
	if host := (portID{0, 0x0f, 1}); !slices.Equal(stalled, []portID{host, host}) {
		t.Errorf("logged out %x, want only %x, repeatedly", stalled, host)
	}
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
	e, err := startFibreChannel(t, nil, allowAllGuard{}, ports[0].Name)
	must(err)
	export := func(rules ...cairn.AccessRule) error {
		spec.Rules = rules
		_, err := e.Export(ctx, spec)
		return err
	}
	restart := func() {
		must(e.Close())
		e, err = startFibreChannel(t, nil, allowAllGuard{}, ports[0].Name)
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
	writer, reader := newFCRule(ports[1].Name, 7, cairn.AccessRW), newFCRule(ports[2].Name, cairn.MaxLUN, cairn.AccessRO)
	must(export(writer, reader))
	for _, port := range ports {
		port.Enable(t)
	}
	one, two := findDisk(ports[1], 7), findDisk(ports[2], cairn.MaxLUN)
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
		e, err := startFibreChannel(t, &crashingFiles{Files: root, failFrom: call}, allowAllGuard{}, port)
		for _, rules := range [][]cairn.AccessRule{{newFCRule(one, 1, cairn.AccessRW), newFCRule(two, 2, cairn.AccessRO)}, nil} {
			if err == nil {
				err = export(e, rules...)
			}
		}
		isComplete = err == nil
		if e, err = startFibreChannel(t, root, allowAllGuard{}, port); err == nil {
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
