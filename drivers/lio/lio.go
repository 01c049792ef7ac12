// Package lio serves volumes over iSCSI with the target of the Linux kernel, LIO, through its files in configfs alone.
//
// What it makes there bears Cairn's names: targets begin with iscsi.Prefix, and disks lie below an adapter of their own. What others have made is
// left alone. It does not know which volumes are served to whom: iscsi.Exporter does.
package lio

import (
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

// Config says where the kernel serves.
type Config struct {
	// Listen are the addresses for hosts.
	Listen []netip.AddrPort
	// Files are the kernel's; Configfs if it is nil.
	Files  Files
	Logger *slog.Logger
}

// Server implements iscsi.Server. The kernel goes on serving when this process has ended.
type Server struct {
	config Config
	files  Files

	mu       sync.Mutex
	retained map[string]retained // by the disk's serial number
}

var (
	_ iscsi.Server = (*Server)(nil)
	_ iscsi.Pauser = (*Server)(nil)
)

// adapter is the number of the ones that hold Cairn's disks; tools count theirs from 0.
const adapter = "_3260"

// New takes away what an earlier process has left: nothing is served before it is exported anew. A target with a persistent
// reservation is only paused, for retainFor. Errors: cairn.ErrInvalid for a config,
// cairn.ErrNotSupported if the kernel has no target.
func New(ctx context.Context, config Config) (*Server, error) {
	if len(config.Listen) == 0 {
		return nil, fmt.Errorf("lio: no address to listen on: %w", cairn.ErrInvalid)
	}
	if config.Files == nil {
		config.Files = defaultFiles
	}
	s := &Server{config: config, files: config.Files, retained: make(map[string]retained)}
	var one calls.Calls // a disk that hangs does not let go of its target
	if _, err := calls.Do(ctx, &one, "", func() (struct{}, error) { return struct{}{}, s.clear(ctx, true) }); err != nil {
		return nil, fmt.Errorf("lio: %w", err)
	}
	return s, nil
}

// clear removes all of Cairn's targets and disks, or all that have no reservation.
func (s *Server) clear(ctx context.Context, keepReserved bool) error {
	if _, err := s.files.List("core"); errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("the kernel has no target, or configfs is not mounted; try: modprobe -a target_core_mod iscsi_target_mod: %w", cairn.ErrNotSupported)
	}
	if err := s.make("iscsi"); err != nil { // loads the module
		return err
	}
	targets, err := s.files.List("iscsi")
	if err != nil {
		return err
	}
	for _, name := range targets {
		if !strings.HasPrefix(name, iscsi.Prefix) {
			continue
		}
		withdraw := s.Shut
		if keepReserved {
			withdraw = s.retainOrShut
		}
		if err := withdraw(ctx, name); err != nil {
			return err
		}
	}
	for _, kind := range []string{"fileio", "iblock"} {
		disks, err := s.files.List("core/" + kind + adapter)
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		for _, disk := range disks {
			if err := s.remove("core/" + kind + adapter + "/" + disk); err != nil && !s.isRetained(disk) && disk != "hba_info" && disk != "hba_mode" {
				return err
			}
		}
	}
	return nil
}

// make makes a directory that may be there.
func (s *Server) make(dir string) error {
	if err := s.files.Mkdir(dir); err != nil && !errors.Is(err, fs.ErrExist) {
		return err
	}
	return nil
}

// remove removes what may be gone.
func (s *Server) remove(name string) error {
	if err := s.files.Remove(name); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

// read returns a file's value.
func (s *Server) read(name string) (string, error) {
	text, err := s.files.Read(name)
	return strings.TrimSpace(text), err
}

// setting is a file with what is written into it.
type setting struct{ file, text string }

func (s *Server) set(dir string, all ...setting) error {
	for _, one := range all {
		if err := s.files.Write(path.Join(dir, one.file), one.text); err != nil {
			return err
		}
	}
	return nil
}

// link creates a link that may exist.
func (s *Server) link(to, name string) error {
	if err := s.files.Link(to, name); err != nil && !errors.Is(err, fs.ErrExist) {
		return err
	}
	return nil
}

// Open implements iscsi.Server. It changes an existing target in place, because the kernel drops a
// host's persistent reservations with the host's ACL.
func (s *Server) Open(ctx context.Context, door iscsi.Door) error {
	if err := s.adopt(ctx, door); err != nil {
		return err
	}
	door.Hosts = foldInitiators(door.Hosts)
	acls, err := s.files.List(groupOf(door.Name) + "/acls")
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return s.create(ctx, door)
	case err != nil:
		return err
	}
	for _, initiator := range acls {
		if err := s.revokeIfDetached(ctx, door, initiator); err != nil {
			return err
		}
	}
	return s.build(door)
}

// Pause implements iscsi.Pauser. Disabling a target closes its sessions and waits for their requests.
func (s *Server) Pause(_ context.Context, name string) error {
	err := s.set(groupOf(name), setting{"enable", "0"})
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.EINVAL) { // it is disabled already
		return nil
	}
	return err
}

func groupOf(target string) string { return "iscsi/" + target + "/tpgt_1" }

// create makes a target, which listens when all of it is there.
func (s *Server) create(ctx context.Context, door iscsi.Door) error {
	err := s.build(door)
	if err != nil { // a half of it would be in the way of the next try
		err = errors.Join(err, s.Shut(ctx, door.Name))
	}
	return err
}

// build adds to a target whatever it lacks, and enables it.
func (s *Server) build(door iscsi.Door) error {
	disk, err := s.disk(door)
	if err != nil {
		return err
	}
	group := groupOf(door.Name)
	for _, dir := range []string{path.Dir(group), group, lunOf(group)} {
		if err := s.make(dir); err != nil {
			return err
		}
	}
	if err := s.link(disk, lunOf(group)+"/disk"); err != nil {
		return err
	}
	for _, host := range door.Hosts {
		if err := s.admit(door, host); err != nil {
			return err
		}
	}
	if enabled, err := s.read(group + "/enable"); err != nil || enabled == "1" {
		return err
	}
	if err := s.set(group+"/attrib", setting{"authentication", "1"}, setting{"generate_node_acls", "0"}, setting{"demo_mode_discovery", "0"}); err != nil {
		return err
	}
	for _, at := range s.config.Listen {
		if err := s.make(group + "/np/" + at.String()); errors.Is(err, syscall.EADDRINUSE) {
			return fmt.Errorf("another server, such as tgtd, listens on %s: %w", at, cairn.ErrInUse)
		} else if err != nil {
			return fmt.Errorf("listen on %s: %w", at, err)
		}
	}
	return s.set(group, setting{"enable", "1"})
}

func lunOf(dir string) string { return fmt.Sprintf("%s/lun/lun_%d", dir, iscsi.LUN) }

// disk makes the disk, which both doors of a volume share: the kernel opens a device once.
func (s *Server) disk(door iscsi.Door) (string, error) {
	kind, control := "fileio", fmt.Sprintf("fd_dev_name=%s,fd_dev_size=%d,fd_buffered_io=1", door.Root, door.Size)
	device, err := s.files.Device(door.Root)
	switch {
	case err != nil:
		return "", err
	case strings.ContainsAny(door.Root, ",\n"):
		return "", fmt.Errorf("the kernel's target cannot use a path with a comma or a line break: %q: %w", door.Root, cairn.ErrNotSupported)
	case device && (door.SectorSize == 0 || door.SectorSize >= door.DeviceSectorSize):
		// Smaller sectors than the device's need the page cache, and so fileio.
		kind, control = "iblock", "udev_path="+door.Root+",readonly=0"
	}
	dir := "core/" + kind + adapter + "/" + door.Disk.Serial
	if err := s.make(path.Dir(dir)); err != nil {
		return "", err
	}
	switch err := s.files.Mkdir(dir); {
	case errors.Is(err, fs.ErrExist):
		if err := s.same(dir, door); err != nil || device {
			return dir, err // the kernel follows the size of a device by itself
		}
		return dir, s.set(dir, setting{"control", fmt.Sprintf("fd_dev_size=%d", door.Size)})
	case err != nil:
		return "", err
	}
	// All paths are to one kernel, so they are equally good. Of its own accord it would let any host change that for the others.
	err = s.set(dir, setting{"control", control}, setting{"udev_path", door.Root}, setting{"alias", identity(door)},
		setting{"wwn/vendor_id", iscsi.Vendor}, setting{"wwn/product_id", iscsi.Product},
		setting{"wwn/revision", iscsi.Revision}, setting{"enable", "1"}, setting{"wwn/vpd_unit_serial", door.Disk.Serial},
		setting{"alua/default_tg_pt_gp/alua_access_type", "1"})
	if err == nil && door.SectorSize != 0 {
		err = s.set(dir+"/attrib", setting{"block_size", strconv.FormatInt(door.SectorSize, 10)})
	}
	if err != nil {
		return "", errors.Join(err, s.remove(dir))
	}
	if device && kind == "fileio" {
		return dir, nil // its discards would bypass the page cache, and fail for parts of a device's sector
	}
	if err := s.set(dir+"/attrib", setting{"emulate_tpu", "1"}, setting{"emulate_tpws", "1"}); err != nil {
		s.config.Logger.Info("a volume takes no discards: its device does not", "volume", door.Disk.Serial, "error", err)
	}
	return dir, nil
}

// same makes sure that the disk which is there is the one behind the door.
func (s *Server) same(dir string, door iscsi.Door) error {
	at, err := s.read(dir + "/udev_path")
	if err == nil && at != door.Root {
		err = fmt.Errorf("%s: is still served from %s: %w", door.Disk.Serial, at, cairn.ErrInUse)
	}
	return err
}

// Shut implements iscsi.Server.
func (s *Server) Shut(ctx context.Context, name string) error {
	if err := s.Pause(ctx, name); err != nil {
		return err
	}
	group := groupOf(name)
	disk, err := s.files.Target(lunOf(group) + "/disk")
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	acls, err := s.files.List(group + "/acls")
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	var parts []string
	for _, host := range acls {
		parts = append(parts, aclParts(group+"/acls/"+host)...)
	}
	parts = append(parts, lunOf(group)+"/disk", lunOf(group))
	portals, err := s.files.List(group + "/np")
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	for _, at := range portals {
		parts = append(parts, group+"/np/"+at)
	}
	for _, part := range append(parts, group, path.Dir(group)) {
		if err := s.remove(part); err != nil {
			return err
		}
	}
	if disk == "" {
		return nil
	}
	if err := s.remove(disk); err != nil && !errors.Is(err, syscall.EBUSY) { // the other door of the volume has it
		return err
	}
	return nil
}
