package lio

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"strings"

	"github.com/cairn-storage/cairn/drivers/iscsi"
)

// noPassword unsets an ACL's password. The kernel then rejects every login of that host.
const noPassword = "NULL"

// lowercaseInitiators converts initiator names to lower case, as the kernel does at login. If two
// hosts' names differ only in case, it keeps the host whose name was already in lower case.
func lowercaseInitiators(hosts []iscsi.Host) []iscsi.Host {
	var folded []iscsi.Host
	for _, host := range hosts {
		lower := strings.ToLower(host.Initiator)
		hasName := func(other iscsi.Host) bool { return other.Initiator == lower }
		if slices.ContainsFunc(folded, hasName) || lower != host.Initiator && slices.ContainsFunc(hosts, hasName) {
			continue
		}
		host.Initiator = lower
		folded = append(folded, host)
	}
	return folded
}

func mappedLUNPath(acl string) string { return fmt.Sprintf("%s/lun_%d", acl, iscsi.LUN) }

// aclPaths returns the configfs objects of an ACL in the order in which they must be removed.
func aclPaths(acl string) []string {
	return []string{mappedLUNPath(acl) + "/disk", mappedLUNPath(acl), acl}
}

// configureACL creates or updates a host's ACL. It sets the password last. The kernel rejects
// logins until then, so write protection is in place before the host can connect.
func (s *Server) configureACL(cfg iscsi.TargetConfig, host iscsi.Host) error {
	group := portalGroupPath(cfg.Name)
	acl := group + "/acls/" + host.Initiator
	lun := mappedLUNPath(acl)
	for _, dir := range []string{acl, lun} {
		if err := s.ensureDir(dir); err != nil {
			return err
		}
	}
	if err := s.ensureLink(lunPath(group), lun+"/disk"); err != nil {
		return err
	}
	if cfg.ReadOnly {
		if err := s.writeAttrs(lun, setting{"write_protect", "1"}); err != nil {
			return err
		}
	}
	if password, err := s.readAttr(acl + "/auth/password"); err != nil || password == host.CHAP.Password {
		return err
	}
	return s.writeAttrs(acl+"/auth", setting{"userid_mutual", host.CHAP.TargetUser}, setting{"password_mutual", host.CHAP.TargetPassword},
		setting{"userid", host.CHAP.User}, setting{"password", host.CHAP.Password})
}

// revokeInitiatorIfDetached locks out an initiator whose ACL matches no host in cfg. It pauses the
// target first, because the host would get I/O errors if its LUN disappeared during a session.
//
// The holder of a reservation keeps its ACL, without a password. Removing the ACL would release the
// reservation, and let fenced hosts write.
func (s *Server) revokeInitiatorIfDetached(ctx context.Context, cfg iscsi.TargetConfig, initiator string) error {
	group := portalGroupPath(cfg.Name)
	acl := group + "/acls/" + initiator
	password, err := s.readAttr(acl + "/auth/password")
	if err != nil {
		return err
	}
	if slices.ContainsFunc(cfg.Hosts, func(h iscsi.Host) bool { return h.Initiator == initiator && h.CHAP.Password == password }) {
		return nil
	}
	if password == noPassword && hasInitiator(cfg, initiator) {
		return nil // Disconnect has locked the host out, and it must keep its registrations.
	}
	if password != noPassword {
		if err := s.Pause(ctx, cfg.Name); err != nil {
			return err
		}
	}
	holder, err := s.reservationHolder(group)
	if err != nil {
		return err
	}
	if holder == initiator {
		return s.writeAttrs(acl+"/auth", setting{"password", noPassword})
	}
	for _, part := range aclPaths(acl) {
		if err := s.removeIfExists(part); err != nil {
			return err
		}
	}
	return nil
}

// reservationHolder returns the initiator that holds the persistent reservation on a target's disk,
// or "".
func (s *Server) reservationHolder(group string) (string, error) {
	disk, err := s.files.Target(lunPath(group) + "/disk")
	if errors.Is(err, fs.ErrNotExist) {
		return "", nil
	} else if err != nil {
		return "", err
	}
	text, err := s.readAttr(disk + "/pr/res_holder") // Format: "SPC-3 Reservation: iSCSI Initiator: NAME,i,0xISID"
	_, port, _ := strings.Cut(text, "Initiator: ")
	name, _, _ := strings.Cut(port, ",")
	return name, err
}
