package lio

import (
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
// disconnect this machine's own disks.
func FindPorts(sys fs.FS) ([]Port, error) {
	read := func(name string) (string, error) {
		text, err := fs.ReadFile(sys, name)
		return strings.ToLower(strings.TrimSpace(string(text))), err
	}
	mode, err := read("module/qla2xxx/parameters/qlini_mode")
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	patterns := map[string]string{fabricFCoE: "class/fc_host/host*/port_name"}
	if mode == "disabled" || mode == "dual" {
		patterns[fabricQLogic] = "bus/pci/drivers/qla2xxx/*/host*/fc_host/host*/port_name"
	}
	var ports []Port
	for fabric, pattern := range patterns {
		files, err := fs.Glob(sys, pattern)
		if err != nil {
			return nil, err
		}
		for _, file := range files {
			// Some drivers have no symbolic name.
			driver, err := read(path.Dir(file) + "/symbolic_name")
			if err != nil && !errors.Is(err, fs.ErrNotExist) {
				return nil, err
			}
			if fabric == fabricFCoE && !strings.HasPrefix(driver, "fcoe ") {
				continue
			}
			text, err := read(file)
			if err != nil {
				return nil, err
			}
			// The kernel omits leading zeros.
			ports = append(ports, Port{Name: fmt.Sprintf("%016s", strings.TrimPrefix(text, "0x")), fabric: fabric})
		}
	}
	slices.SortFunc(ports, func(a, b Port) int { return strings.Compare(a.Name, b.Name) })
	return ports, nil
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
