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

// daemon tracks one tgtd process and the targets configured in it. Only Cairn manages that process.
type daemon struct {
	control controlSocket
	listen  []netip.AddrPort
	logger  *slog.Logger

	mu      sync.Mutex
	lastID  int32
	targets map[string]*target
}

// target is the state of one target in tgtd.
type target struct {
	id     int32
	config iscsi.TargetConfig // config.Hosts lists every host that may have a CHAP account in tgtd
	// hasDisk is set while the target and its disk exist.
	hasDisk bool
	// isServing is set if the last openTarget succeeded and no pause has followed.
	isServing bool
	// isDirty is set if an account change has failed, so some accounts may be missing.
	isDirty bool
}

func newDaemon(c controlSocket, config Config) *daemon {
	return &daemon{control: c, listen: config.Listen, logger: config.Logger, targets: make(map[string]*target)}
}

// pollInterval is how often to poll tgtd, which sends no notifications.
const pollInterval = 10 * time.Millisecond

// pollUntil calls done until it returns true or an error, or ctx is done.
func pollUntil(ctx context.Context, what string, done func() (bool, error)) error {
	ticker := time.NewTicker(pollInterval)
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

// hasTarget reports whether creation of the named target has been attempted in this process.
func (d *daemon) hasTarget(name string) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.targets[name] != nil
}

func (d *daemon) findTarget(name string) *target {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.targets[name]
}

// allocateTarget registers a new target with a fresh ID. IDs are never reused, because a host that
// is logging in to a removed target would end up in a new one with the same ID.
func (d *daemon) allocateTarget(cfg iscsi.TargetConfig) *target {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.lastID++
	t := &target{id: d.lastID, config: cfg}
	d.targets[cfg.Name] = t
	return t
}

// openTarget creates or updates a target. It keeps an existing target if it can, because the
// target's disk holds the persistent reservations.
func (d *daemon) openTarget(ctx context.Context, cfg iscsi.TargetConfig) error {
	t := d.findTarget(cfg.Name)
	if t != nil {
		kept, err := d.updateTarget(ctx, t, cfg)
		if err != nil {
			return err
		}
		if !kept {
			if err := d.removeTarget(ctx, cfg.Name); err != nil {
				return err
			}
			t = nil
		}
	}
	if t == nil {
		t = d.allocateTarget(cfg)
		t.config.Hosts = nil
		if err := d.createTarget(ctx, t); err != nil {
			return err
		}
	}
	if !t.isServing {
		if err := d.setReadOnly(ctx, t, cfg.ReadOnly); err != nil {
			return err
		}
	}
	for _, host := range cfg.Hosts {
		if err := d.admitHost(ctx, t, host); err != nil {
			return err
		}
	}
	t.isServing = true
	return nil
}

// updateTarget applies the size in cfg and removes the hosts that cfg lacks. It returns false if
// the target must be re-created instead.
func (d *daemon) updateTarget(ctx context.Context, t *target, cfg iscsi.TargetConfig) (kept bool, err error) {
	if !t.hasDisk || t.config.Root != cfg.Root || t.config.Epoch != cfg.Epoch {
		return false, nil
	}
	revokes := t.isDirty || slices.ContainsFunc(t.config.Hosts, func(h iscsi.Host) bool { return !slices.Contains(cfg.Hosts, h) })
	if !revokes && t.config.Size == cfg.Size {
		return true, nil
	}
	noPendingLogins, err := d.pauseTarget(ctx, t)
	if err != nil {
		return false, err
	}
	if revokes && !noPendingLogins {
		d.logger.Warn("tgt: re-creating a target to lock out a detached host, because a login is in progress; its persistent reservations are lost", "target", cfg.Name)
		return false, nil
	}
	if revokes {
		t.isDirty = true
		if err := d.deleteAccounts(ctx, t); err != nil {
			return false, err
		}
		t.config.Hosts, t.isDirty = nil, false
	}
	if t.config.Size != cfg.Size {
		// Reopen the backing path, because tgtd reads the size only on open. Only an offline disk
		// can be reopened.
		if err := d.configureDisk(ctx, t, "online=0,path="+cfg.Root); err != nil {
			return false, fmt.Errorf("%s: %w", cfg.Root, err)
		}
		t.config.Size = cfg.Size
	}
	return true, nil
}

// createTarget creates a target and its disk, without admitting any host.
func (d *daemon) createTarget(ctx context.Context, t *target) error {
	if _, err := d.control.call(ctx, request{Mode: modeTarget, Op: opNew, Target: t.id}, "targetname="+t.config.Name); err != nil {
		return err
	}
	disk := "path=" + t.config.Root + ",bstype=rdwr"
	if t.config.IsMirrored {
		disk += ",bsoflags=direct" // The page cache would hold acknowledged writes, and stale reads.
	}
	if t.config.SectorSize != 0 {
		disk += ",blocksize=" + strconv.FormatInt(t.config.SectorSize, 10)
	}
	if _, err := d.control.call(ctx, request{Mode: modeDevice, Op: opNew, Target: t.id, LUN: iscsi.LUN}, disk); err != nil {
		return fmt.Errorf("%s: %w", t.config.Root, err)
	}
	// No version of tgtd discards correctly on a pool's block device (see DESIGN.md).
	err := d.configureDisk(ctx, t, strings.Join([]string{
		"vendor_id=" + iscsi.Vendor, "product_id=" + iscsi.Product, "product_rev=" + iscsi.Revision, "scsi_sn=" + t.config.Disk.Serial, "scsi_id=" + t.config.Disk.NAA,
		"thin_provisioning=" + formatBool(t.config.DeviceSectorSize == 0 || t.config.CanZero),
	}, ","))
	t.hasDisk = err == nil
	return err
}

func formatBool(on bool) string {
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
	return d.configureDisk(ctx, t, "readonly="+formatBool(readOnly))
}

// admitHost allows a host to log in. It adds the account first, because a target without accounts
// requires no password. tgtd supports one outgoing account per target, so the first host's is used.
func (d *daemon) admitHost(ctx context.Context, t *target, host iscsi.Host) error {
	if !slices.Contains(t.config.Hosts, host) {
		t.config.Hosts, t.isDirty = append(t.config.Hosts, host), true
		if err := d.addAccount(ctx, t, host.CHAP.User, host.CHAP.Password, 0); err != nil {
			return err
		}
		if len(t.config.Hosts) == 1 {
			if err := d.addAccount(ctx, t, host.CHAP.TargetUser, host.CHAP.TargetPassword, outgoing); err != nil {
				return err
			}
		}
		t.isDirty = false
	}
	return d.updateInitiatorBinding(ctx, t, host, opBind)
}

// updateInitiatorBinding adds or removes a host's initiator name in the target's access list. It
// does so for both the name as given and its lower-case normal form (RFC 3722). A host may send
// either form, and tgtd compares names exactly.
func (d *daemon) updateInitiatorBinding(ctx context.Context, t *target, host iscsi.Host, change op) error {
	for _, name := range slices.Compact([]string{host.Initiator, strings.ToLower(host.Initiator)}) {
		_, err := d.control.call(ctx, request{Mode: modeTarget, Op: change, Target: t.id}, "initiator-name="+name)
		if err != nil && !hasErrorCode(err, bindingExists, noBinding) {
			return err
		}
	}
	return nil
}

// rejectLogins removes the initiator names of all hosts.
func (d *daemon) rejectLogins(ctx context.Context, t *target) error {
	t.isServing = false
	for _, host := range t.config.Hosts {
		if err := d.updateInitiatorBinding(ctx, t, host, opUnbind); err != nil {
			return err
		}
	}
	return nil
}

func (d *daemon) deleteAccounts(ctx context.Context, t *target) error {
	for _, host := range t.config.Hosts {
		for _, user := range []string{host.CHAP.User, host.CHAP.TargetUser} {
			if _, err := d.control.call(ctx, request{Mode: modeAccount, Op: opDelete}, "user="+user); err != nil && !hasErrorCode(err, noUser) {
				return err
			}
		}
	}
	return nil
}

func (d *daemon) addAccount(ctx context.Context, t *target, user, password string, direction uint32) error {
	if _, err := d.control.call(ctx, request{Mode: modeAccount, Op: opNew}, "user="+user+",password="+password); err != nil {
		return err
	}
	_, err := d.control.call(ctx, request{Mode: modeAccount, Op: opBind, Target: t.id, Direction: direction}, "user="+user)
	return err
}

// removeTarget rejects new logins, closes the sessions, and deletes the target once its last
// request has completed.
func (d *daemon) removeTarget(ctx context.Context, name string) error {
	t := d.findTarget(name)
	if t == nil {
		return nil
	}
	t.hasDisk = false
	if err := d.rejectLogins(ctx, t); err != nil && !hasErrorCode(err, noTarget) {
		return err
	}
	closed := make(map[session]bool)
	err := pollUntil(ctx, "requests in progress", func() (bool, error) {
		if _, err := d.closeConnections(ctx, t, closed); err != nil {
			return false, err
		}
		_, err := d.control.call(ctx, request{Mode: modeTarget, Op: opDelete, Target: t.id}, "")
		if hasErrorCode(err, targetActive, lunActive) {
			return false, nil
		}
		return err == nil || hasErrorCode(err, noTarget), err
	})
	if err != nil && !hasErrorCode(err, noTarget) {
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

func hasErrorCode(err error, codes ...errorCode) bool {
	var r errorCode
	if !errors.As(err, &r) {
		return false
	}
	for _, one := range codes {
		if r == one {
			return true
		}
	}
	return false
}

// session identifies a host's connection by tgtd's session and connection IDs.
type session struct {
	id         uint64
	connection uint32
}

// closeConnections closes the target's connections, skipping those in the closed map, and adds them
// to that map. It reports whether tgtd listed no connections. tgtd lists a closed connection until
// its last request has completed.
func (d *daemon) closeConnections(ctx context.Context, t *target, closed map[session]bool) (isIdle bool, err error) {
	output, err := d.control.call(ctx, request{Mode: modeConnection, Op: opShow, Target: t.id}, "")
	if err != nil {
		return false, err
	}
	open := parseSessions(output)
	for _, s := range open {
		if closed[s] {
			continue
		}
		_, err := d.control.call(ctx, request{Mode: modeConnection, Op: opDelete, Target: t.id, Session: s.id, Connection: s.connection}, "")
		if err != nil && !hasErrorCode(err, noSession, noConnection) {
			return false, err
		}
		closed[s] = true
	}
	return len(open) == 0, nil
}

// parseSessions parses tgtd's listing of a target's connections.
func parseSessions(output string) (all []session) {
	var current session
	for line := range strings.Lines(output) {
		key, value, _ := strings.Cut(strings.TrimSpace(line), ": ")
		n, err := strconv.ParseUint(value, 10, 32)
		switch {
		case err != nil:
		case key == "Session":
			current.id = n
		case key == "Connection":
			current.connection = uint32(n)
			all = append(all, current)
		}
	}
	return all
}
