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

// foldInitiators converts initiator names to lower case, as the kernel does with the name in a login.
// Of two hosts whose names differ only in case, the one attached in lower case keeps its access.
func foldInitiators(hosts []iscsi.Host) []iscsi.Host {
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

func mappedLUN(acl string) string { return fmt.Sprintf("%s/lun_%d", acl, iscsi.LUN) }

// aclParts lists the objects of an ACL in the order of their removal.
func aclParts(acl string) []string { return []string{mappedLUN(acl) + "/disk", mappedLUN(acl), acl} }

// admit lets a host in. Its password comes last: without one the kernel refuses it, and by then the disk has its rights.
func (s *Server) admit(door iscsi.Door, host iscsi.Host) error {
	group := groupOf(door.Name)
	acl := group + "/acls/" + host.Initiator
	lun := mappedLUN(acl)
	for _, dir := range []string{acl, lun} {
		if err := s.make(dir); err != nil {
			return err
		}
	}
	if err := s.link(lunOf(group), lun+"/disk"); err != nil {
		return err
	}
	if door.ReadOnly {
		if err := s.set(lun, setting{"write_protect", "1"}); err != nil {
			return err
		}
	}
	if password, err := s.read(acl + "/auth/password"); err != nil || password == host.CHAP.Password {
		return err
	}
	return s.set(acl+"/auth", setting{"userid_mutual", host.CHAP.TargetUser}, setting{"password_mutual", host.CHAP.TargetPassword},
		setting{"userid", host.CHAP.User}, setting{"password", host.CHAP.Password})
}

// revokeIfDetached locks out an initiator whose ACL belongs to no host of the door. It pauses the
// target first: the host would get errors if its disk went during its session.
//
// The holder of a reservation keeps its ACL, without a password. Removing the ACL would release the
// reservation, and let fenced hosts write.
func (s *Server) revokeIfDetached(ctx context.Context, door iscsi.Door, initiator string) error {
	group := groupOf(door.Name)
	acl := group + "/acls/" + initiator
	password, err := s.read(acl + "/auth/password")
	if err != nil {
		return err
	}
	if slices.ContainsFunc(door.Hosts, func(h iscsi.Host) bool { return h.Initiator == initiator && h.CHAP.Password == password }) {
		return nil
	}
	if password != noPassword {
		if err := s.Pause(ctx, door.Name); err != nil {
			return err
		}
	}
	holder, err := s.reservationHolder(group)
	if err != nil {
		return err
	}
	if holder == initiator {
		return s.set(acl+"/auth", setting{"password", noPassword})
	}
	for _, part := range aclParts(acl) {
		if err := s.remove(part); err != nil {
			return err
		}
	}
	return nil
}

// reservationHolder returns the initiator that holds the persistent reservation on a target's disk, or "".
func (s *Server) reservationHolder(group string) (string, error) {
	disk, err := s.files.Target(lunOf(group) + "/disk")
	if errors.Is(err, fs.ErrNotExist) {
		return "", nil
	} else if err != nil {
		return "", err
	}
	text, err := s.read(disk + "/pr/res_holder") // SPC-3 Reservation: iSCSI Initiator: NAME,i,0xISID
	_, port, _ := strings.Cut(text, "Initiator: ")
	name, _, _ := strings.Cut(port, ",")
	return name, err
}
