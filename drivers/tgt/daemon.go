package tgt

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/iscsi"
)

// daemon is one process of tgtd, with what it was told. Nobody else talks to it.
type daemon struct {
	control control
	listen  []netip.AddrPort
	logger  *slog.Logger

	mu      sync.Mutex
	last    int32
	targets map[string]*target
}

// target is a door as tgtd has it.
type target struct {
	id   int32
	door iscsi.Door // Hosts lists every host that may have an account
	// hasDisk: the target and its disk exist.
	hasDisk bool
	// isServing: the last open has succeeded, and no pause has followed.
	isServing bool
	// isDirty: a change of accounts has failed, so some of them may be missing.
	isDirty bool
}

func newDaemon(c control, config Config) *daemon {
	return &daemon{control: c, listen: config.Listen, logger: config.Logger, targets: make(map[string]*target)}
}

// pollEvery is how often tgtd is asked for something that it does not tell by itself.
const pollEvery = 10 * time.Millisecond

// poll asks until done says so.
func poll(ctx context.Context, what string, done func() (bool, error)) error {
	ticker := time.NewTicker(pollEvery)
	defer ticker.Stop()
	for {
		if ok, err := done(); ok || err != nil {
			return err
		}
		select {
		case <-ticker.C:
		case <-ctx.Done():
			return fmt.Errorf("tgtd: %s: %w: %w", what, cairn.ErrTimeout, context.Cause(ctx))
		}
	}
}

// listens waits until tgtd answers, and makes sure that it listens where it should: it goes on without an address that is taken, and falls
// back to all addresses of the machine.
func (d *daemon) listens(ctx context.Context) error {
	var shown string
	err := poll(ctx, "has not started", func() (bool, error) {
		var err error
		shown, err = d.control.call(ctx, request{Mode: modePortal, Op: opShow}, "")
		return err == nil, nil // it makes the socket when it is ready
	})
	if err != nil {
		return err
	}
	have := make(map[netip.AddrPort]bool)
	for line := range strings.Lines(shown) {
		text, ok := strings.CutPrefix(strings.TrimSpace(line), "Portal: ")
		text, _, _ = strings.Cut(text, ",")
		at, err := netip.ParseAddrPort(text)
		if !ok || err != nil {
			return fmt.Errorf("tgtd: portal %q: not understood: %w", line, cairn.ErrCorrupt)
		}
		have[at] = true
	}
	for _, at := range d.listen {
		if !have[at] {
			return fmt.Errorf("tgtd cannot listen on %s: another server, such as the tgt of the distribution, uses it, or this machine does not have the address: %w", at, cairn.ErrInUse)
		}
	}
	return nil
}

// tried reports whether tgtd was told of the door.
func (d *daemon) tried(name string) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.targets[name] != nil
}

func (d *daemon) find(name string) *target {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.targets[name]
}

// make numbers a new target. No number is used twice: a host that is about to log in to the old one would end up in the new one.
func (d *daemon) make(door iscsi.Door) *target {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.last++
	t := &target{id: d.last, door: door}
	d.targets[door.Name] = t
	return t
}

// open serves the door. It keeps an existing target if it can, because the target's disk holds the
// persistent reservations.
func (d *daemon) open(ctx context.Context, door iscsi.Door) error {
	t := d.find(door.Name)
	if t != nil {
		kept, err := d.update(ctx, t, door)
		if err != nil {
			return err
		}
		if !kept {
			if err := d.shut(ctx, door.Name); err != nil {
				return err
			}
			t = nil
		}
	}
	if t == nil {
		t = d.make(door)
		t.door.Hosts = nil
		if err := d.create(ctx, t); err != nil {
			return err
		}
	}
	if !t.isServing {
		if err := d.setReadOnly(ctx, t, door.ReadOnly); err != nil {
			return err
		}
	}
	for _, host := range door.Hosts {
		if err := d.admit(ctx, t, host); err != nil {
			return err
		}
	}
	t.isServing = true
	return nil
}

// update gives a target the door's size and removes the hosts that the door lacks. It reports
// false if the target has to be re-created instead.
func (d *daemon) update(ctx context.Context, t *target, door iscsi.Door) (kept bool, err error) {
	if !t.hasDisk || t.door.Root != door.Root || t.door.Epoch != door.Epoch {
		return false, nil
	}
	revokes := t.isDirty || slices.ContainsFunc(t.door.Hosts, func(h iscsi.Host) bool { return !slices.Contains(door.Hosts, h) })
	if !revokes && t.door.Size == door.Size {
		return true, nil
	}
	isSealed, err := d.pause(ctx, t)
	if err != nil {
		return false, err
	}
	if revokes && !isSealed {
		d.logger.Warn("tgt: re-creating a target to lock out a detached host, because a login is in progress; its persistent reservations are lost", "target", door.Name)
		return false, nil
	}
	if revokes {
		t.isDirty = true
		if err := d.deleteAccounts(ctx, t); err != nil {
			return false, err
		}
		t.door.Hosts, t.isDirty = nil, false
	}
	if t.door.Size != door.Size {
		// tgtd reads the size when it opens the path, and only an offline disk can be opened again.
		if err := d.configureDisk(ctx, t, "online=0,path="+door.Root); err != nil {
			return false, fmt.Errorf("%s: %w", door.Root, err)
		}
		t.door.Size = door.Size
	}
	return true, nil
}

// create makes a target with its disk that lets nobody in.
func (d *daemon) create(ctx context.Context, t *target) error {
	if _, err := d.control.call(ctx, request{Mode: modeTarget, Op: opNew, Target: t.id}, "targetname="+t.door.Name); err != nil {
		return err
	}
	disk := "path=" + t.door.Root + ",bstype=rdwr"
	if t.door.SectorSize != 0 {
		disk += ",blocksize=" + strconv.FormatInt(t.door.SectorSize, 10)
	}
	if _, err := d.control.call(ctx, request{Mode: modeDevice, Op: opNew, Target: t.id, LUN: iscsi.LUN}, disk); err != nil {
		return fmt.Errorf("%s: %w", t.door.Root, err)
	}
	// No version of tgtd discards correctly on a block device: see DESIGN.md.
	err := d.configureDisk(ctx, t, strings.Join([]string{
		"vendor_id=" + iscsi.Vendor, "product_id=" + iscsi.Product, "product_rev=" + iscsi.Revision, "scsi_sn=" + t.door.Disk.Serial, "scsi_id=" + t.door.Disk.NAA,
		"thin_provisioning=" + flag(t.door.DeviceSectorSize == 0),
	}, ","))
	t.hasDisk = err == nil
	return err
}

func flag(on bool) string {
	if on {
		return "1"
	}
	return "0"
}

func (d *daemon) configureDisk(ctx context.Context, t *target, settings string) error {
	_, err := d.control.call(ctx, request{Mode: modeDevice, Op: opUpdate, Target: t.id, LUN: iscsi.LUN}, settings)
	return err
}

func (d *daemon) setReadOnly(ctx context.Context, t *target, readOnly bool) error {
	return d.configureDisk(ctx, t, "readonly="+flag(readOnly))
}

// admit lets a host in. Its password comes first: a target without any would ask for none. tgtd has one name and password of its own for a
// target, which are those for the first host.
func (d *daemon) admit(ctx context.Context, t *target, host iscsi.Host) error {
	if !slices.Contains(t.door.Hosts, host) {
		t.door.Hosts, t.isDirty = append(t.door.Hosts, host), true
		if err := d.account(ctx, t, host.CHAP.User, host.CHAP.Password, 0); err != nil {
			return err
		}
		if len(t.door.Hosts) == 1 {
			if err := d.account(ctx, t, host.CHAP.TargetUser, host.CHAP.TargetPassword, outgoing); err != nil {
				return err
			}
		}
		t.isDirty = false
	}
	return d.bind(ctx, t, host, opBind)
}

// bind adds or removes a host's initiator name. tgtd compares names exactly, and a host may send its
// name as it was attached or in lower case, which is the normal form (RFC 3722).
func (d *daemon) bind(ctx context.Context, t *target, host iscsi.Host, change op) error {
	for _, name := range slices.Compact([]string{host.Initiator, strings.ToLower(host.Initiator)}) {
		_, err := d.control.call(ctx, request{Mode: modeTarget, Op: change, Target: t.id}, "initiator-name="+name)
		if err != nil && !refused(err, bindingExists, noBinding) {
			return err
		}
	}
	return nil
}

// rejectLogins removes the initiator names of all hosts.
func (d *daemon) rejectLogins(ctx context.Context, t *target) error {
	t.isServing = false
	for _, host := range t.door.Hosts {
		if err := d.bind(ctx, t, host, opUnbind); err != nil {
			return err
		}
	}
	return nil
}

func (d *daemon) deleteAccounts(ctx context.Context, t *target) error {
	for _, host := range t.door.Hosts {
		for _, user := range []string{host.CHAP.User, host.CHAP.TargetUser} {
			if _, err := d.control.call(ctx, request{Mode: modeAccount, Op: opDelete}, "user="+user); err != nil && !refused(err, noUser) {
				return err
			}
		}
	}
	return nil
}

func (d *daemon) account(ctx context.Context, t *target, user, password string, direction uint32) error {
	if _, err := d.control.call(ctx, request{Mode: modeAccount, Op: opNew}, "user="+user+",password="+password); err != nil {
		return err
	}
	_, err := d.control.call(ctx, request{Mode: modeAccount, Op: opBind, Target: t.id, Direction: direction}, "user="+user)
	return err
}

// shut takes a target away: nobody can log in any more, sessions are ended, and when the last of their requests is, tgtd lets it go.
func (d *daemon) shut(ctx context.Context, name string) error {
	t := d.find(name)
	if t == nil {
		return nil
	}
	t.hasDisk = false
	if err := d.rejectLogins(ctx, t); err != nil && !refused(err, noTarget) {
		return err
	}
	closed := make(map[session]bool)
	err := poll(ctx, "requests in progress", func() (bool, error) {
		if _, err := d.end(ctx, t, closed); err != nil {
			return false, err
		}
		_, err := d.control.call(ctx, request{Mode: modeTarget, Op: opDelete, Target: t.id}, "")
		if refused(err, targetActive, lunActive) {
			return false, nil
		}
		return err == nil || refused(err, noTarget), err
	})
	if err != nil && !refused(err, noTarget) {
		return err
	}
	if err := d.deleteAccounts(ctx, t); err != nil {
		return err
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	delete(d.targets, name)
	return nil
}

func refused(err error, as ...refusal) bool {
	var r refusal
	if !errors.As(err, &r) {
		return false
	}
	for _, one := range as {
		if r == one {
			return true
		}
	}
	return false
}

// session is a connection of a host, by the numbers that tgtd gives.
type session struct {
	id         uint64
	connection uint32
}

// end closes the connections of a target that it has not closed before. It reports whether the
// target had none: tgtd lists a closed connection until its last request has completed.
func (d *daemon) end(ctx context.Context, t *target, closed map[session]bool) (isIdle bool, err error) {
	shown, err := d.control.call(ctx, request{Mode: modeConnection, Op: opShow, Target: t.id}, "")
	if err != nil {
		return false, err
	}
	open := sessions(shown)
	for _, s := range open {
		if closed[s] {
			continue
		}
		_, err := d.control.call(ctx, request{Mode: modeConnection, Op: opDelete, Target: t.id, Session: s.id, Connection: s.connection}, "")
		if err != nil && !refused(err, noSession, noConnection) {
			return false, err
		}
		closed[s] = true
	}
	return len(open) == 0, nil
}

// sessions reads what tgtd shows of the connections of a target.
func sessions(shown string) (all []session) {
	var now session
	for line := range strings.Lines(shown) {
		key, value, _ := strings.Cut(strings.TrimSpace(line), ": ")
		n, err := strconv.ParseUint(value, 10, 32)
		switch {
		case err != nil:
		case key == "Session":
			now.id = n
		case key == "Connection":
			now.connection = uint32(n)
			all = append(all, now)
		}
	}
	return all
}
