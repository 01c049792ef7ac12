package lio

import (
	"cmp"
	"errors"
	"fmt"
	"path"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/iscsi"
)

var _ iscsi.Restorer = (*Server)(nil)

// The formats of the attributes in a disk's pr directory.
var (
	registrationLine = regexp.MustCompile(`(?m)^\S+ Node: ([^\s,]+)(?:,i,0x([0-9a-fA-F]{1,15}))? Key: 0x([0-9a-f]{16}) `)
	holderLine       = regexp.MustCompile(`^SPC-3 Reservation: \S+ Initiator: ([^\s,]+)(?:,i,0x([0-9a-fA-F]{1,15})$)?`)
	reservationTypes = map[string]int64{
		"Write Exclusive Access": 1, "Exclusive Access": 3,
		"Write Exclusive Access, Registrants Only": 5, "Exclusive Access, Registrants Only": 6,
		"Write Exclusive Access, All Registrants": 7, "Exclusive Access, All Registrants": 8,
	}
)

const (
	// unknownKey stands for the key of a holder that the kernel's list omits. The list ends after one
	// page.
	unknownKey = 1<<64 - 1
	// maxReadings limits the attempts to read registrations that hosts are changing.
	maxReadings = 10
)

// Registrations implements iscsi.Restorer.
func (s *Server) Registrations(cfg iscsi.TargetConfig) ([]cairn.Registration, error) {
	disk, err := s.files.Target(lunPath(portalGroupPath(cfg.Name)) + "/disk")
	if err != nil {
		return nil, err
	}
	return s.readRegistrations(disk)
}

// readRegistrations reads until two readings agree, because a command may run between two attributes.
func (s *Server) readRegistrations(disk string) ([]cairn.Registration, error) {
	var last [3]string
	for range maxReadings {
		var next [3]string
		for i, name := range []string{"res_pr_registered_i_pts", "res_holder", "res_pr_type"} {
			var err error
			if next[i], err = s.readAttr(disk + "/pr/" + name); err != nil || strings.HasSuffix(next[0], ":\nNone") {
				return nil, err
			}
		}
		if next == last {
			return parseRegistrations(next[0], next[1], next[2])
		}
		last = next
	}
	return nil, fmt.Errorf("%s: its registrations keep changing: %w", path.Base(disk), cairn.ErrBusy)
}

// parseRegistrations skips a registration with a malformed ISID, which a host can create for another
// one. A host that lacks its registration is fenced, so only the holder must never be missing.
func parseRegistrations(list, holder, reservationType string) ([]cairn.Registration, error) {
	var all []cairn.Registration
	for _, fields := range registrationLine.FindAllStringSubmatch(list, cairn.MaxRegistrations-1) {
		key, err := strconv.ParseUint(fields[3], 16, 64)
		if err != nil {
			return nil, err
		}
		all = append(all, cairn.Registration{Initiator: fields[1], ISID: fields[2], Key: key})
	}
	if !strings.HasPrefix(holder, "No SPC-3 ") && !strings.Contains(holder, "SPC-2 ") {
		fields, held := holderLine.FindStringSubmatch(holder), reservationTypes[strings.TrimPrefix(reservationType, "SPC-3 Reservation Type: ")]
		if fields == nil || held == 0 {
			return nil, fmt.Errorf("the kernel reports an unknown reservation: %q, %q", holder, reservationType)
		}
		i := slices.IndexFunc(all, func(r cairn.Registration) bool { return r.Initiator == fields[1] && r.ISID == fields[2] })
		if i < 0 {
			i, all = len(all), append(all, cairn.Registration{Initiator: fields[1], ISID: fields[2], Key: unknownKey})
		}
		all[i].HeldType = held
	}
	slices.SortFunc(all, func(a, b cairn.Registration) int {
		return cmp.Or(cmp.Compare(a.Initiator, b.Initiator), cmp.Compare(a.ISID, b.ISID), cmp.Compare(b.HeldType, a.HeldType), cmp.Compare(a.Key, b.Key))
	})
	// A host has one registration at each port of the target, which the list does not name.
	return slices.CompactFunc(all, func(a, b cairn.Registration) bool { return a.Initiator == b.Initiator && a.ISID == b.ISID }), nil
}

// restoreRegistrations creates the disk of a new target with cfg.Registrations. The kernel activates
// each one when its host's ACL gets the LUN. So the result has an ACL without a password for a holder
// that is not attached. The registrations of other detached hosts are dropped.
func (s *Server) restoreRegistrations(cfg iscsi.TargetConfig) (iscsi.TargetConfig, error) {
	if len(cfg.Registrations) == 0 {
		return cfg, nil
	}
	if holder := holderOf(cfg.Registrations); holder != "" && !hasInitiator(cfg, holder) {
		locked := cairn.CHAP{User: noPassword, Password: noPassword, TargetUser: noPassword, TargetPassword: noPassword}
		cfg.Hosts = append(slices.Clone(cfg.Hosts), iscsi.Host{Initiator: holder, CHAP: locked})
	}
	disk, err := s.ensureBackstore(cfg)
	if err != nil {
		return cfg, err
	}
	for _, r := range cfg.Registrations {
		if !hasInitiator(cfg, r.Initiator) {
			continue
		}
		if err := s.writeAttrs(disk+"/pr", setting{"res_aptpl_metadata", formatRegistration(r, cfg.Name)}); err != nil {
			return cfg, errors.Join(fmt.Errorf("restore SCSI reservations: %w", err), s.removeIfExists(disk))
		}
	}
	return cfg, nil
}

func formatRegistration(r cairn.Registration, target string) string {
	text := fmt.Sprintf("initiator_node=%s,sa_res_key=%d,mapped_lun=%d,target_node=%s,tpgt=1,target_lun=%[3]d", r.Initiator, r.Key, iscsi.LUN, target)
	if r.ISID != "" {
		text += ",initiator_sid=" + r.ISID
	}
	if r.HeldType != 0 {
		text += fmt.Sprintf(",res_holder=1,res_type=%x", r.HeldType)
	}
	return text
}

// checkReservationIsActive keeps a target from starting without its reservation. The kernel silently
// ignores a restored registration that matches no ACL.
func (s *Server) checkReservationIsActive(cfg iscsi.TargetConfig) error {
	want := holderOf(cfg.Registrations)
	if want == "" {
		return nil
	}
	got, err := s.reservationHolder(portalGroupPath(cfg.Name))
	if err == nil && got != want {
		err = fmt.Errorf("the kernel has not restored the SCSI reservation of %s; detach all hosts to clear it: %w", want, cairn.ErrPrecondition)
	}
	return err
}

func holderOf(all []cairn.Registration) string {
	if i := slices.IndexFunc(all, func(r cairn.Registration) bool { return r.HeldType != 0 }); i >= 0 {
		return all[i].Initiator
	}
	return ""
}

func hasInitiator(cfg iscsi.TargetConfig, name string) bool {
	return slices.ContainsFunc(cfg.Hosts, func(h iscsi.Host) bool { return h.Initiator == name })
}

// leftover has the registrations of a synchronous volume that an earlier process was serving.
type leftover struct {
	alias         string
	registrations []cairn.Registration
}

// rememberLeftover reads the registrations of a target whose hosts are disconnected. A target that
// was disabled has acknowledged nothing since, and may be incomplete.
func (s *Server) rememberLeftover(name string) error {
	group := portalGroupPath(name)
	if enabled, err := s.readAttr(group + "/enable"); err != nil || enabled != "1" {
		return err
	}
	disk, err := s.files.Target(lunPath(group) + "/disk")
	if err != nil || !strings.HasSuffix(name, path.Base(disk)) { // Only the writable target counts.
		return err
	}
	var old leftover
	if old.alias, err = s.readAttr(disk + "/alias"); err != nil {
		return err
	}
	if old.registrations, err = s.readRegistrations(disk); err != nil {
		return err
	}
	s.leftovers.Store(path.Base(disk), old)
	return nil
}

// SaveLeftover implements iscsi.Restorer.
func (s *Server) SaveLeftover(disk iscsi.Disk, epoch uint64, save func([]cairn.Registration) error) error {
	value, _ := s.leftovers.Load(disk.Serial)
	if old, ok := value.(leftover); ok && old.alias == diskAlias(iscsi.TargetConfig{IsMirrored: true, Epoch: epoch}) {
		if err := save(old.registrations); err != nil {
			return err
		}
	}
	s.leftovers.Delete(disk.Serial)
	return nil
}
