package lio

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"slices"
	"strconv"
	"strings"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/iscsi"
)

// fcHBASuffix is the hbaSuffix of the disks of FibreChannel.
const fcHBASuffix = "_3262"

func fcHBAs() []string { return []string{"core/fileio" + fcHBASuffix, "core/iblock" + fcHBASuffix} }

// FibreChannel implements iscsi.Server for the fabric iscsi.FibreChannel. Its hosts cannot be made
// to wait: they get an error for each request while their LUN is missing. So it changes only the
// LUNs of hosts whose access has changed, also after a restart.
type FibreChannel struct {
	// kernel creates the disks and accesses configfs. It has no targets of its own.
	kernel *Server
	ports  []Port
	// stopAdmitting is nil until StartAdmitting is called.
	stopAdmitting func()
}

var _ iscsi.Pauser = (*FibreChannel)(nil)

// NewFibreChannel makes the ports targets. If files is nil, it uses the default Configfs.
func NewFibreChannel(ports []Port, files Files, logger *slog.Logger) (*FibreChannel, error) {
	if files == nil {
		files = defaultFiles
	}
	f := &FibreChannel{kernel: &Server{config: Config{Logger: logger}, files: files, hbaSuffix: fcHBASuffix}, ports: ports}
	for _, port := range ports {
		if err := f.kernel.enablePort(port); err != nil {
			return nil, fmt.Errorf("port %s: %w", port.Name, err)
		}
	}
	return f, nil
}

// diskRecord is the alias of a disk. It has what the next process cannot read from configfs.
type diskRecord struct {
	Replica                            cairn.ReplicaID
	Epoch                              uint64
	Size, SectorSize, DeviceSectorSize int64
}

// Recover returns the targets that an earlier process has left, which the kernel still serves. It
// removes the disks that no host can reach.
func (f *FibreChannel) Recover(ctx context.Context) (targets []iscsi.TargetConfig, _ error) {
	for _, hba := range fcHBAs() {
		serials, err := f.listIfExists(hba)
		if err != nil {
			return nil, err
		}
		for _, serial := range serials {
			cfg, err := f.readTarget(hba+"/"+serial, serial)
			if err == nil && len(cfg.Hosts) == 0 {
				err = f.Shut(ctx, serial)
			} else {
				targets = append(targets, cfg)
			}
			if err != nil {
				return nil, fmt.Errorf("disk %s of an earlier process: %w", serial, err)
			}
		}
	}
	return targets, nil
}

func (f *FibreChannel) readTarget(disk, serial string) (iscsi.TargetConfig, error) {
	cfg := iscsi.TargetConfig{Target: iscsi.Target{Name: serial}, Disk: iscsi.Disk{Serial: serial}}
	mappings, err := f.listMappings(serial)
	for _, m := range mappings {
		if m.LUN != 0 && !slices.Contains(cfg.Hosts, m.Host) {
			cfg.Hosts = append(cfg.Hosts, m.Host)
		}
	}
	if err != nil || len(cfg.Hosts) == 0 {
		return cfg, err
	}
	alias, err := f.kernel.readAttr(disk + "/alias")
	if err != nil {
		return cfg, err
	}
	var r diskRecord
	if err := json.Unmarshal([]byte(alias), &r); err != nil {
		return cfg, fmt.Errorf("alias: %w", err)
	}
	cfg.Replica, cfg.Epoch, cfg.Size, cfg.SectorSize, cfg.DeviceSectorSize = r.Replica, r.Epoch, r.Size, r.SectorSize, r.DeviceSectorSize
	cfg.Root, err = f.kernel.readAttr(disk + "/udev_path")
	return cfg, err
}

// mapping is the path from one port of a host, through one port of the node, to a disk. Its LUN is 0
// if it is incomplete.
type mapping struct {
	iscsi.Host
	group, serial string
}

// source returns the LUN of the portal group that only this mapping uses. Hosts never see its number.
// Removing it waits for the host's requests, whereas removing the LUN of an ACL does not.
func (m mapping) source() string {
	sum := sha256.Sum256([]byte(m.serial + "/" + m.Initiator))
	return fmt.Sprintf("%s/lun/lun_%d", m.group, binary.BigEndian.Uint64(sum[:]))
}

func (m mapping) acl() string { return m.group + "/acls/" + withColons(m.Initiator) }

func (m mapping) mappedLUN() string { return fmt.Sprintf("%s/lun_%d", m.acl(), m.LUN) }

// listMappings returns the mappings of a disk.
func (f *FibreChannel) listMappings(serial string) (mappings []mapping, _ error) {
	groups, err := f.listGroups()
	if err != nil {
		return nil, err
	}
	for _, group := range groups {
		acls, err := f.listIfExists(group + "/acls")
		if err != nil {
			return nil, err
		}
		for _, name := range acls {
			m := mapping{iscsi.Host{Initiator: strings.ReplaceAll(name, ":", "")}, group, serial}
			if _, err = f.kernel.files.List(m.source()); errors.Is(err, fs.ErrNotExist) {
				continue
			} else if err == nil {
				err = f.readHostLUN(&m)
			}
			if err != nil {
				return nil, err
			}
			mappings = append(mappings, m)
		}
	}
	return mappings, nil
}

// readHostLUN sets the LUN and the level with which the host sees m's source, if it does.
func (f *FibreChannel) readHostLUN(m *mapping) error {
	acl, source := m.acl(), m.source()
	names, err := f.kernel.files.List(acl)
	if err != nil {
		return err
	}
	for _, name := range names {
		lun, err := strconv.ParseUint(strings.TrimPrefix(name, "lun_"), 10, 32)
		if err != nil {
			continue // The ACL has other directories too.
		}
		switch to, err := f.kernel.files.Target(acl + "/" + name + "/disk"); {
		case err != nil && !errors.Is(err, fs.ErrNotExist):
			return err
		case to == source:
			protected, err := f.kernel.readAttr(acl + "/" + name + "/write_protect")
			m.LUN, m.ReadOnly = uint32(lun), protected == "1"
			return err
		}
	}
	return nil
}

// unmapExcept removes the mappings of a disk, except those of the hosts at the node's ports. It
// leaves the ACLs: the kernel would end a host's session without telling it, and the host would not
// log in again for its next volume.
func (f *FibreChannel) unmapExcept(serial string, hosts []iscsi.Host) error {
	mappings, err := f.listMappings(serial)
	if err != nil {
		return err
	}
	// Cut all paths before waiting for the requests of any.
	var links, sources []string
	for _, m := range mappings {
		if slices.Contains(hosts, m.Host) && slices.ContainsFunc(f.ports, func(p Port) bool { return p.group() == m.group }) {
			continue
		}
		if m.LUN != 0 {
			links = append(links, m.mappedLUN()+"/disk", m.mappedLUN())
		}
		sources = append(sources, m.source()+"/disk", m.source())
	}
	for _, part := range append(links, sources...) {
		if err := f.kernel.removeIfExists(part); err != nil {
			return err
		}
	}
	return nil
}

// Open implements iscsi.Server.
func (f *FibreChannel) Open(_ context.Context, cfg iscsi.TargetConfig) error {
	if err := f.unmapExcept(cfg.Name, cfg.Hosts); err != nil {
		return err
	}
	disk, err := f.kernel.ensureBackstore(cfg)
	if err != nil {
		return err
	}
	alias, err := json.Marshal(diskRecord{cfg.Replica, cfg.Epoch, cfg.Size, cfg.SectorSize, cfg.DeviceSectorSize})
	if err != nil {
		return err
	}
	if err := f.kernel.writeAttrs(disk, setting{"alias", string(alias)}); err != nil {
		return err
	}
	for _, port := range f.ports {
		for _, host := range cfg.Hosts {
			if err := f.ensureMapping(mapping{host, port.group(), cfg.Name}, disk); err != nil {
				return err
			}
		}
	}
	return nil
}

// ensureMapping creates the missing parts of a mapping. The ACL is first, because listMappings finds
// the others through it.
func (f *FibreChannel) ensureMapping(m mapping, disk string) error {
	source, link := m.source(), m.mappedLUN()+"/disk"
	for _, dir := range []string{m.acl(), source, m.mappedLUN()} {
		if err := f.kernel.ensureDir(dir); err != nil {
			return err
		}
	}
	if err := f.kernel.ensureLink(disk, source+"/disk"); err != nil {
		return err
	}
	// A new link is always writable, so the source is offline until the link is protected.
	const offline = "alua_tg_pt_offline"
	to, err := f.kernel.files.Target(link)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		if err = f.kernel.writeAttrs(source, setting{offline, "1"}); err == nil {
			err = f.kernel.files.Link(source, link)
		}
	case err == nil && to != source:
		err = fmt.Errorf("LUN %d of port %s: still belongs to another disk: %w", m.LUN, m.Initiator, cairn.ErrInUse)
	}
	if err == nil && m.ReadOnly {
		err = f.kernel.writeAttrs(m.mappedLUN(), setting{"write_protect", "1"})
	}
	if err != nil {
		return err
	}
	return f.kernel.writeAttrs(source, setting{offline, "0"})
}

// Shut implements iscsi.Server.
func (f *FibreChannel) Shut(_ context.Context, name string) error {
	if err := f.unmapExcept(name, nil); err != nil {
		return err
	}
	for _, hba := range fcHBAs() {
		if err := f.kernel.removeIfExists(hba + "/" + name); err != nil {
			return err
		}
	}
	return nil
}

// Pause implements iscsi.Pauser, and always fails. Without it, the exporter would remove the target
// to pause or extend it.
func (*FibreChannel) Pause(context.Context, string) error {
	return fmt.Errorf("hosts cannot be paused over Fibre Channel; detach the volume first: %w", cairn.ErrNotSupported)
}

func (f *FibreChannel) listIfExists(dir string) ([]string, error) {
	names, err := f.kernel.files.List(dir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	return names, err
}
