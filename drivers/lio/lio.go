// Package lio exports volumes over iSCSI with LIO, the Linux kernel's target, which it controls
// only through configfs.
//
// Cairn's targets have names that start with iscsi.Prefix, and its disks belong to dedicated HBAs.
// The package never touches other objects. iscsi.Exporter decides which hosts may access which
// volumes.
package lio

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"net/netip"
	"path"
	"strconv"
	"strings"
	"sync"
	"syscall"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/calls"
	"github.com/cairn-storage/cairn/drivers/iscsi"
)

// Config configures a Server.
type Config struct {
	// Listen holds the addresses on which the kernel accepts hosts.
	Listen []netip.AddrPort
	// IsISER makes the targets accept RDMA too. They are then those of iscsi.ISER.
	IsISER bool
	// Files provides access to configfs. If it is nil, the default Configfs is used.
	Files  Files
	Logger *slog.Logger
	// RemoveDevices removes the iscsi.Devices of an earlier process. New calls it once their hosts
	// are disconnected. It is nil if the server gets no such devices.
	RemoveDevices func(context.Context) error
}

// Server implements iscsi.Server. The kernel keeps serving its targets after this process exits.
type Server struct {
	config Config
	files  Files
	// prefix starts the names of the server's targets, and hbaSuffix ends those of its HBAs.
	prefix, hbaSuffix string

	mu sync.Mutex
	// retained holds the targets kept from an earlier process for their persistent reservations, by
	// disk serial number.
	retained map[string]retainedTarget
	watcher  *openWatcher // nil until the first synchronous volume

	leftovers sync.Map // from a disk's serial number to its leftover
}

var (
	_ iscsi.Server    = (*Server)(nil)
	_ iscsi.Pauser    = (*Server)(nil)
	_ iscsi.Inspector = (*Server)(nil)
)

// hbaSuffix is the number of the HBAs that hold Cairn's disks. It avoids clashes with other tools,
// which count from 0.
const hbaSuffix = "_3260"

// New returns a server after removing the targets that an earlier process has left, so nothing is
// served until it is exported again. A target with a persistent reservation is only paused, for
// retainFor. New returns cairn.ErrInvalid for an invalid config and cairn.ErrNotSupported if the
// kernel has no target support.
func New(ctx context.Context, config Config) (*Server, error) {
	if len(config.Listen) == 0 {
		return nil, fmt.Errorf("lio: no address to listen on: %w", cairn.ErrInvalid)
	}
	if config.Files == nil {
		config.Files = defaultFiles
	}
	s := &Server{config: config, files: config.Files, prefix: iscsi.Prefix, hbaSuffix: hbaSuffix, retained: make(map[string]retainedTarget)}
	if config.IsISER {
		s.prefix, s.hbaSuffix = iscsi.ISERPrefix, iserHBASuffix
	}
	// Run the cleanup through calls.Do so that ctx can interrupt the wait: removing a target blocks
	// while its disk hangs.
	var tracker calls.Calls
	if _, err := calls.Do(ctx, &tracker, "", func() (struct{}, error) { return struct{}{}, s.removeAllTargets(ctx, true) }); err != nil {
		return nil, fmt.Errorf("lio: %w", err)
	}
	return s, nil
}

// removeAllTargets removes Cairn's targets and disks. With keepReserved, it keeps those that have a
// SCSI persistent reservation.
func (s *Server) removeAllTargets(ctx context.Context, keepReserved bool) error {
	if _, err := s.files.List("core"); errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("the kernel has no target, or configfs is not mounted; try: modprobe -a target_core_mod iscsi_target_mod: %w", cairn.ErrNotSupported)
	}
	// Creating the iscsi directory loads the kernel module.
	if err := s.ensureDir("iscsi"); err != nil {
		return err
	}
	targets, err := s.files.List("iscsi")
	if err != nil {
		return err
	}
	if s.config.RemoveDevices != nil {
		if err := s.removeMirroredTargets(ctx, targets); err != nil {
			return err
		}
	}
	for _, name := range targets {
		if !strings.HasPrefix(name, s.prefix) {
			continue
		}
		withdraw := s.Shut
		if keepReserved {
			withdraw = s.pauseOrRemoveOldTarget
		}
		if err := withdraw(ctx, name); err != nil {
			return err
		}
	}
	for _, kind := range []string{"fileio", "iblock"} {
		disks, err := s.files.List("core/" + kind + s.hbaSuffix)
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		for _, disk := range disks {
			if err := s.removeIfExists("core/" + kind + s.hbaSuffix + "/" + disk); err != nil && !s.hasRetainedTarget(disk) && disk != "hba_info" && disk != "hba_mode" {
				return err
			}
		}
	}
	return nil
}

// ensureDir creates a directory unless it exists.
func (s *Server) ensureDir(dir string) error {
	if err := s.files.Mkdir(dir); err != nil && !errors.Is(err, fs.ErrExist) {
		return err
	}
	return nil
}

// removeIfExists removes a directory or link, and ignores a missing one.
func (s *Server) removeIfExists(name string) error {
	if err := s.files.Remove(name); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

// readAttr returns the value of a configfs attribute without surrounding white space.
func (s *Server) readAttr(name string) (string, error) {
	text, err := s.files.Read(name)
	return strings.TrimSpace(text), err
}

// setting is the name of a configfs attribute and the value to write to it.
type setting struct{ file, text string }

func (s *Server) writeAttrs(dir string, all ...setting) error {
	for _, one := range all {
		if err := s.files.Write(path.Join(dir, one.file), one.text); err != nil {
			return err
		}
	}
	return nil
}

// ensureLink creates a symbolic link unless it exists.
func (s *Server) ensureLink(to, name string) error {
	if err := s.files.Link(to, name); err != nil && !errors.Is(err, fs.ErrExist) {
		return err
	}
	return nil
}

// Open implements iscsi.Server. It changes an existing target in place, because the kernel drops a
// host's persistent reservations with the host's ACL.
func (s *Server) Open(ctx context.Context, cfg iscsi.TargetConfig) error {
	if err := s.reuseOrRemoveRetainedTarget(ctx, cfg); err != nil {
		return err
	}
	cfg.Hosts = lowercaseInitiators(cfg.Hosts)
	acls, err := s.files.List(portalGroupPath(cfg.Name) + "/acls")
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return s.createTarget(ctx, cfg)
	case err != nil:
		return err
	}
	for _, initiator := range acls {
		if err := s.revokeInitiatorIfDetached(ctx, cfg, initiator); err != nil {
			return err
		}
	}
	return s.ensureTarget(cfg)
}

// Pause implements iscsi.Pauser. Disabling a target closes its sessions and waits for their
// requests.
func (s *Server) Pause(_ context.Context, name string) error {
	err := s.writeAttrs(portalGroupPath(name), setting{"enable", "0"})
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.EINVAL) { // The target is missing or already disabled.
		return nil
	}
	return err
}

// IsOpen implements iscsi.Inspector.
func (s *Server) IsOpen(name string) (bool, error) {
	enabled, err := s.readAttr(portalGroupPath(name) + "/enable")
	if errors.Is(err, fs.ErrNotExist) {
		return false, nil
	}
	return enabled == "1", err
}

func portalGroupPath(target string) string { return "iscsi/" + target + "/tpgt_1" }

// createTarget creates a target. The target accepts logins only when it is complete.
func (s *Server) createTarget(ctx context.Context, cfg iscsi.TargetConfig) error {
	cfg, err := s.restoreRegistrations(cfg)
	if err == nil {
		err = s.ensureTarget(cfg)
	}
	// Remove the incomplete target, which would block the next attempt.
	if err != nil {
		err = errors.Join(err, s.Shut(ctx, cfg.Name))
	}
	return err
}

// ensureTarget creates the missing parts of a target and enables it.
func (s *Server) ensureTarget(cfg iscsi.TargetConfig) error {
	disk, err := s.ensureBackstore(cfg)
	if err != nil {
		return err
	}
	group := portalGroupPath(cfg.Name)
	for _, dir := range []string{path.Dir(group), group, lunPath(group)} {
		if err := s.ensureDir(dir); err != nil {
			return err
		}
	}
	if err := s.ensureLink(disk, lunPath(group)+"/disk"); err != nil {
		return err
	}
	for _, host := range cfg.Hosts {
		if err := s.configureACL(cfg, host); err != nil {
			return err
		}
	}
	if enabled, err := s.readAttr(group + "/enable"); err != nil || enabled == "1" {
		return err
	}
	if err := s.checkReservationIsActive(cfg); err != nil {
		return err
	}
	if err := s.writeAttrs(group+"/attrib", setting{"authentication", "1"}, setting{"generate_node_acls", "0"}, setting{"demo_mode_discovery", "0"}); err != nil {
		return err
	}
	if err := s.ensurePortals(group); err != nil {
		return err
	}
	return s.writeAttrs(group, setting{"enable", "1"})
}

func (s *Server) ensurePortals(group string) error {
	for _, at := range s.config.Listen {
		portal := group + "/np/" + at.String()
		err := s.ensureDir(portal)
		if err == nil && s.config.IsISER {
			err = s.enableISER(portal)
		}
		if errors.Is(err, syscall.EADDRINUSE) {
			return fmt.Errorf("another server, such as tgtd, listens on %s: %w", at, cairn.ErrInUse)
		} else if err != nil {
			return fmt.Errorf("listen on %s: %w", at, err)
		}
	}
	return nil
}

func lunPath(dir string) string { return fmt.Sprintf("%s/lun/lun_%d", dir, iscsi.LUN) }

// ensureBackstore creates or resizes the volume's disk object and returns its path. Both targets of
// a volume share it, because the kernel opens a device only once.
func (s *Server) ensureBackstore(cfg iscsi.TargetConfig) (string, error) {
	kind, control := "fileio", fmt.Sprintf("fd_dev_name=%s,fd_dev_size=%d,fd_buffered_io=1", cfg.Root, cfg.Size)
	device, err := s.files.Device(cfg.Root)
	switch {
	case err != nil:
		return "", err
	case strings.ContainsAny(cfg.Root, ",\n"):
		return "", fmt.Errorf("the kernel's target cannot use a path with a comma or a line break: %q: %w", cfg.Root, cairn.ErrNotSupported)
	case device && (cfg.IsMirrored || cfg.SectorSize == 0 || cfg.SectorSize >= cfg.DeviceSectorSize):
		// Use the iblock backstore for a device, unless hosts need smaller sectors than the device
		// has. Smaller sectors require the page cache, which only the fileio backstore uses.
		kind, control = "iblock", "udev_path="+cfg.Root+",readonly=0"
	}
	dir := "core/" + kind + s.hbaSuffix + "/" + cfg.Disk.Serial
	if err := s.ensureDir(path.Dir(dir)); err != nil {
		return "", err
	}
	switch err := s.files.Mkdir(dir); {
	case errors.Is(err, fs.ErrExist):
		if err := s.checkBackingPath(dir, cfg); err != nil || device {
			// A block device needs no resize, because the kernel tracks its size automatically.
			return dir, err
		}
		return dir, s.writeAttrs(dir, setting{"control", fmt.Sprintf("fd_dev_size=%d", cfg.Size)})
	case err != nil:
		return "", err
	}
	// All paths lead to the same kernel and are equally good, so ALUA is implicit only. By default
	// any host could change the path states for all other hosts.
	err = s.writeAttrs(dir, setting{"control", control}, setting{"udev_path", cfg.Root}, setting{"alias", diskAlias(cfg)},
		setting{"wwn/vendor_id", iscsi.Vendor}, setting{"wwn/product_id", iscsi.Product},
		setting{"wwn/revision", iscsi.Revision}, setting{"enable", "1"}, setting{"wwn/vpd_unit_serial", cfg.Disk.Serial},
		setting{"alua/default_tg_pt_gp/alua_access_type", "1"})
	if cfg.IsMirrored { // Hosts must see the same sectors as without the iscsi.Device.
		cfg.SectorSize = cmp.Or(cfg.SectorSize, cfg.DeviceSectorSize)
	}
	if err == nil && cfg.SectorSize != 0 {
		err = s.writeAttrs(dir+"/attrib", setting{"block_size", strconv.FormatInt(cfg.SectorSize, 10)})
	}
	if err == nil && cfg.IsMirrored {
		err = s.writeAttrs(dir+"/attrib", setting{"force_pr_aptpl", "1"}) // DelayResponses needs it.
	}
	if err != nil {
		return "", errors.Join(err, s.removeIfExists(dir))
	}
	if device && kind == "fileio" {
		// Discards stay disabled. They would bypass the page cache, and fail for part of a device's
		// sector.
		return dir, nil
	}
	if err := s.writeAttrs(dir+"/attrib", setting{"emulate_tpu", "1"}, setting{"emulate_tpws", "1"}); err != nil {
		s.config.Logger.Info("discards are disabled for a volume because its device does not support them", "volume", cfg.Disk.Serial, "error", err)
	}
	return dir, nil
}

// checkBackingPath returns cairn.ErrInUse if the existing disk object uses a path other than
// cfg.Root.
func (s *Server) checkBackingPath(dir string, cfg iscsi.TargetConfig) error {
	at, err := s.readAttr(dir + "/udev_path")
	if err == nil && at != cfg.Root {
		err = fmt.Errorf("%s: is still served from %s: %w", cfg.Disk.Serial, at, cairn.ErrInUse)
	}
	return err
}

// Shut implements iscsi.Server.
func (s *Server) Shut(ctx context.Context, name string) error {
	if err := s.Pause(ctx, name); err != nil {
		return err
	}
	group := portalGroupPath(name)
	disk, err := s.files.Target(lunPath(group) + "/disk")
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	acls, err := s.files.List(group + "/acls")
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	var parts []string
	for _, host := range acls {
		parts = append(parts, aclPaths(group+"/acls/"+host)...)
	}
	parts = append(parts, lunPath(group)+"/disk", lunPath(group))
	portals, err := s.files.List(group + "/np")
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	for _, at := range portals {
		parts = append(parts, group+"/np/"+at)
	}
	for _, part := range append(parts, group, path.Dir(group)) {
		if err := s.removeIfExists(part); err != nil {
			return err
		}
	}
	if disk == "" {
		return nil
	}
	// EBUSY means that the volume's other target still uses the disk.
	if err := s.removeIfExists(disk); err != nil && !errors.Is(err, syscall.EBUSY) {
		return err
	}
	return nil
}
