package lio

import (
	"cmp"
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"
)

// tcm_fc tells a host without an ACL that the port is not a target, and the host never asks again.
// Even a new login does not help: libfc revives its record of the port without a SCSI target,
// unless the port has been away for the host's dev_loss_tmo. So the node hides from a rejected host
// for that long, and gives it an ACL without LUNs. Other hosts notice nothing.

const (
	admissionInterval = 2 * time.Second
	// rejectionDelay is how long a host must have been without a session. A host that is just
	// logging in or out has none either.
	rejectionDelay = 10 * time.Second
	// hidingTime covers the default dev_loss_tmo of 60 s, and a logout after it.
	hidingTime = 70 * time.Second
	// maxIdleACLs is the number of a port's ACLs from which only attachments create more.
	maxIdleACLs = 1024
)

// remotePort is a port of a host that has logged in to an FCoE port of this machine.
type remotePort struct {
	at   controller
	name string
	id   portID
}

// StartAdmitting makes the hosts that an FCoE port has rejected log in again, until Close is called.
// It passes the result of each round to report.
func (f *FibreChannel) StartAdmitting(report func(error)) {
	if !slices.ContainsFunc(f.ports, func(p Port) bool { return p.fabric == fabricFCoE }) {
		return
	}
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	f.stopAdmitting = func() { cancel(); running.Wait() }
	running.Go(func() {
		ticker := time.NewTicker(admissionInterval)
		defer ticker.Stop()
		var due map[remotePort]time.Time
		var err error
		listeners := make(beaconListeners)
		defer listeners.close()
		defer report(nil)
		for ctx.Err() == nil {
			if due, err = f.admitHosts(os.DirFS("/sys"), due, listeners); err != nil {
				err = fmt.Errorf("FCoE hosts may not see their volumes: %w", err)
			}
			report(err)
			select {
			case <-ctx.Done():
			case <-ticker.C:
			}
		}
	})
}

// Close ends StartAdmitting. The kernel continues to serve all hosts.
func (f *FibreChannel) Close() error {
	if f.stopAdmitting != nil {
		f.stopAdmitting()
	}
	return nil
}

// admitHosts admits the rejected hosts that are due. It returns when each rejected host is due next.
func (f *FibreChannel) admitHosts(sys fs.FS, due map[remotePort]time.Time, listeners beaconListeners) (map[remotePort]time.Time, error) {
	controllers, err := findControllers(sys)
	if err != nil {
		return due, err
	}
	controllers = slices.DeleteFunc(controllers, func(c controller) bool { return !slices.Contains(f.ports, c.Port) })
	hosts, err := f.findRejectedHosts(sys, controllers)
	next, now := make(map[remotePort]time.Time), time.Now()
	for _, host := range hosts {
		next[host] = cmp.Or(due[host], now.Add(rejectionDelay))
		if now.Before(next[host]) {
			continue
		}
		if admitErr := f.admitHost(host); admitErr != nil {
			err = cmp.Or(err, fmt.Errorf("port %s: host port %s: %w", host.at.Name, host.name, admitErr))
			continue
		}
		next[host] = now.Add(hidingTime + rejectionDelay)
		f.kernel.config.Logger.Info("an FCoE port has rejected a host, which will log in again within two minutes", "port", host.at.Name, "initiator", host.name)
	}
	for _, c := range controllers {
		stalled, restartErr := listeners.restartStalledLogins(sys, c)
		for _, id := range stalled {
			f.kernel.config.Logger.Info("an FCoE host does not complete its login, and is asked to start again", "port", c.Name, "id", hex.EncodeToString(id[:]))
		}
		if logoutErr := cmp.Or(logOutHiddenHosts(sys, c), restartErr); logoutErr != nil {
			err = cmp.Or(err, fmt.Errorf("port %s: log hosts out: %w", c.Name, logoutErr))
		}
	}
	return next, err
}

// findRejectedHosts returns the initiators that have logged in, but have no session.
func (f *FibreChannel) findRejectedHosts(sys fs.FS, controllers []controller) (hosts []remotePort, err error) {
	for _, c := range controllers {
		for _, dir := range glob(sys, c.dir+"/rport-*") {
			host, isRejected, hostErr := f.inspectRemotePort(sys, c, dir)
			if hostErr == nil && isRejected {
				hosts = append(hosts, host)
			} else if !errors.Is(hostErr, fs.ErrNotExist) { // Remote ports come and go.
				err = cmp.Or(err, hostErr)
			}
		}
	}
	return hosts, err
}

func (f *FibreChannel) inspectRemotePort(sys fs.FS, c controller, dir string) (_ remotePort, isRejected bool, _ error) {
	attrs := dir + "/fc_remote_ports/" + path.Base(dir)
	state, stateErr := readSysfs(sys, attrs+"/port_state")
	roles, rolesErr := readSysfs(sys, attrs+"/roles")
	id, idErr := readPortID(sys, attrs)
	name, nameErr := readPortName(sys, attrs)
	if stateErr != nil || state != "Online" { // Other ports may lack an ID.
		return remotePort{}, false, stateErr
	}
	if err := cmp.Or(rolesErr, idErr, nameErr); err != nil || !strings.Contains(roles, "FCP Initiator") {
		return remotePort{}, false, err
	}
	// Hiding from a port that serves disks to this machine would make them fail.
	if len(glob(sys, dir+"/target*/*/block")) > 0 {
		return remotePort{}, false, nil
	}
	hasSession, err := f.hasSession(c.acl(name))
	return remotePort{c, name, id}, !hasSession, err
}

// hasSession reports whether the ACL exists and its host has a session. Only the statistics of a
// LUN show that, so hasSession creates LUN 0, which never gets a disk.
func (f *FibreChannel) hasSession(acl string) (bool, error) {
	err := f.kernel.ensureDir(acl + "/lun_0")
	if err == nil {
		_, err = f.kernel.files.Read(acl + "/lun_0/statistics/scsi_att_intr_port/indx")
	}
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.ENODEV) {
		return false, nil
	}
	return err == nil, err
}

// admitHost creates the ACL last. Otherwise, the host could get a session before it has forgotten
// the port, and nothing would show that it does not use it.
func (f *FibreChannel) admitHost(host remotePort) error {
	acls, err := f.kernel.files.List(path.Dir(host.at.acl(host.name)))
	if err != nil {
		return err
	}
	if len(acls) >= maxIdleACLs && !slices.Contains(acls, withColons(host.name)) {
		return fmt.Errorf("the port knows %d hosts, so it admits this one only after its first attachment", maxIdleACLs)
	}
	if err := hideFrom(host); err != nil {
		return fmt.Errorf("packet filter: %w", err)
	}
	return f.kernel.ensureDir(host.at.acl(host.name))
}
