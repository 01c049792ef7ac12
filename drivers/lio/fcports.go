package lio

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"path"
	"slices"
	"strings"

	"github.com/cairn-storage/cairn"
)

// The directories in configfs of the drivers for Fibre Channel.
const (
	fabricFCoE   = "fc"
	fabricQLogic = "qla2xxx"
)

// Port is a Fibre Channel port of this machine that can be a target.
type Port struct {
	Name   string // as cairn.ParsePortNames returns it
	fabric string
}

func (p Port) group() string { return p.fabric + "/" + withColons(p.Name) + "/tpgt_1" }

func (p Port) acl(host string) string { return p.group() + "/acls/" + withColons(host) }

func withColons(name string) string {
	var pairs []string
	for pair := range slices.Chunk([]byte(name), 2) {
		pairs = append(pairs, string(pair))
	}
	return strings.Join(pairs, ":")
}

// FindPorts returns the ports that can be targets, sorted by name. sys is the root of sysfs.
//
// It omits QLogic's ports in their default mode, in which a target would replace the initiator and
// disconnect this machine's own disks. It also omits FCoE ports behind a Fibre Channel forwarder,
// which cannot make a rejected host log in again.
func FindPorts(sys fs.FS) ([]Port, error) {
	var ports []Port
	controllers, err := findControllers(sys)
	if err != nil {
		return nil, err
	}
	for _, c := range controllers {
		ports = append(ports, c.Port)
	}
	mode, err := readSysfs(sys, "module/qla2xxx/parameters/qlini_mode")
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	if mode = strings.ToLower(mode); mode == "disabled" || mode == "dual" {
		for _, dir := range glob(sys, "bus/pci/drivers/qla2xxx/*/host*/fc_host/host*") {
			name, err := readPortName(sys, dir)
			if err != nil {
				return nil, err
			}
			ports = append(ports, Port{name, fabricQLogic})
		}
	}
	slices.SortFunc(ports, func(a, b Port) int { return strings.Compare(a.Name, b.Name) })
	return ports, nil
}

// controller is a port of the module fcoe in the mode VN2VN.
type controller struct {
	Port
	dir    string // directory of its SCSI host in sysfs
	device string // network interface
}

func findControllers(sys fs.FS) (controllers []controller, _ error) {
	for _, dir := range glob(sys, "bus/fcoe/devices/ctlr_*/host*") {
		host := dir + "/fc_host/" + path.Base(dir)
		mode, modeErr := readSysfs(sys, path.Dir(dir)+"/mode")
		driver, driverErr := readSysfs(sys, host+"/symbolic_name")
		name, nameErr := readPortName(sys, host)
		if err := cmp.Or(modeErr, driverErr, nameErr); errors.Is(err, fs.ErrNotExist) {
			continue // The port is being created or removed.
		} else if err != nil {
			return nil, err
		}
		if driver, device, _ := strings.Cut(driver, " over "); mode == "VN2VN" && strings.HasPrefix(driver, "fcoe ") {
			controllers = append(controllers, controller{Port{name, fabricFCoE}, dir, device})
		}
	}
	return controllers, nil
}

func glob(sys fs.FS, pattern string) []string {
	names, _ := fs.Glob(sys, pattern) // Only an invalid pattern is an error.
	return names
}

func readSysfs(sys fs.FS, name string) (string, error) {
	text, err := fs.ReadFile(sys, name)
	return strings.TrimSpace(string(text)), err
}

func readPortName(sys fs.FS, dir string) (string, error) {
	text, err := readSysfs(sys, dir+"/port_name")
	// The kernel omits leading zeros.
	return fmt.Sprintf("%016s", strings.TrimPrefix(text, "0x")), err
}

// enablePort makes a port a target, at which hosts see only the LUNs of their ACLs.
func (s *Server) enablePort(port Port) error {
	if err := s.ensureDir(port.fabric); err != nil {
		return fmt.Errorf("the kernel has no target for it (%v); try: modprobe -a target_core_mod tcm_%s: %w", err, port.fabric, cairn.ErrNotSupported)
	}
	group := port.group()
	for _, dir := range []string{path.Dir(group), group} {
		if err := s.ensureDir(dir); err != nil {
			return err
		}
	}
	if port.fabric == fabricFCoE {
		return nil // Its driver admits only hosts with an ACL, and is always enabled.
	}
	// Any host may log in, so it need not do so again for its first volume.
	if err := s.writeAttrs(group+"/attrib", setting{"demo_mode_login_only", "1"}); err != nil {
		return err
	}
	if enabled, err := s.readAttr(group + "/enable"); err != nil || enabled == "1" {
		return err
	}
	return s.writeAttrs(group, setting{"enable", "1"})
}

// listGroups returns the portal groups of all ports, including those that the node no longer uses.
func (f *FibreChannel) listGroups() (groups []string, _ error) {
	for _, fabric := range []string{fabricFCoE, fabricQLogic} {
		names, err := f.listIfExists(fabric)
		if err != nil {
			return nil, err
		}
		for _, name := range names {
			groups = append(groups, fabric+"/"+name+"/tpgt_1")
		}
	}
	return groups, nil
}
