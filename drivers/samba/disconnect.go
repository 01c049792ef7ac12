package samba

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"net/netip"
	"os"
	"slices"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/cairn-storage/cairn/drivers/record"
)

// A process is terminated unless it closes a connection or a file within closeTimeout. For a writable
// share that is withdrawn, it has only withdrawalTimeout, because the next writer may be waiting.
const (
	closeTimeout      = 5 * time.Second
	withdrawalTimeout = 1500 * time.Millisecond
)

// section identifies a section of smb.conf: a service, or its alias.
type section struct{ service, name string }

// sectionsOf returns the sections that admit clients to a service, by admission file. The caller
// holds e.mu.
func (e *Exporter) sectionsOf(name string) map[string]section {
	sections := make(map[string]section)
	if s, isServed := e.services[name]; isServed {
		sections[s.admission] = section{name, name}
	}
	for _, a := range e.aliases {
		if a.service == name && !a.isRevoked {
			sections[a.admission] = section{name, a.name}
		}
	}
	return sections
}

// reviseAccess applies an access list that revokes some clients to all new connections. The next
// reconcile run closes the existing ones. The caller holds e.mu.
func (e *Exporter) reviseAccess(name string, next accessList) error {
	s := e.services[name]
	unchanged, denied := s.access.compareUsers(next)
	if s.isRevoking { // Connections may have any earlier revision.
		unchanged = slices.DeleteFunc(unchanged, func(user string) bool { return !slices.Contains(s.unchangedUsers, user) })
		denied = nil
	}
	s.access, s.unchangedUsers, s.deniedUsers, s.isRevoking = next, unchanged, denied, true
	s.revision++
	e.services[name] = s
	// smbd gets the new revision before the old one expires, so that other clients can still connect.
	if err := e.writeConfigAndReload(); err != nil {
		return err
	}
	for admission := range e.sectionsOf(name) {
		if err := record.WriteFile(e.admissionFilePath(admission), fmt.Appendln(nil, s.revision, strings.Join(unchanged, " ")), 0o600); err != nil {
			return err
		}
	}
	return nil
}

// eviction is what one smbd process has to do after a revocation.
type eviction struct {
	messages      []message
	revoked       []connection // must be closed afterwards
	mayRevokeMore bool         // Samba decides about further connections
	mustTerminate bool
}

func (v *eviction) addMessage(kind uint32, s section) {
	if m := (message{kind, s.name + "\x00"}); !slices.Contains(v.messages, m) {
		v.messages = append(v.messages, m)
	}
}

// planEviction decides about all connections of one process. The service's current and withdrawn
// sections are given by admission file.
func (s service) planEviction(connections []connection, current, withdrawn map[string]section) (v eviction) {
	for _, c := range connections {
		old, isWithdrawn := withdrawn[c.admission]
		at, isCurrent := current[c.admission]
		switch {
		case isWithdrawn:
			v.addMessage(msgCloseShare, old)
			v.revoked = append(v.revoked, c)
		case !isCurrent || !s.isRevoking || c.revision >= s.revision:
		case len(s.access.domainNames()) > 0: // Only Samba knows the user's groups.
			v.addMessage(msgCloseDeniedShare, at)
			v.mayRevokeMore = true
		case len(s.access.hosts) > 0:
			if !s.access.admitsHost(c.client) {
				v.addMessage(msgCloseShare, at)
				v.revoked = append(v.revoked, c)
			}
		case !slices.Contains(s.unchangedUsers, c.client):
			// Other users may share the process, and the section.
			v.addMessage(msgCloseDeniedShare, at)
			v.revoked = append(v.revoked, c)
			v.mustTerminate = v.mustTerminate || !slices.Contains(s.deniedUsers, c.client)
		}
	}
	v.mustTerminate = v.mustTerminate || len(v.revoked) == len(connections)
	return v
}

// admitsHost reports whether an address, as Samba passes it to a script, matches an ip rule.
func (a accessList) admitsHost(client string) bool {
	client, _, _ = strings.Cut(client, "_") // Samba replaces the % before a zone.
	addr, err := netip.ParseAddr(client)
	return err == nil && slices.ContainsFunc(a.hosts, func(network netip.Prefix) bool { return network.Contains(addr) })
}

// disconnectRevokedClients closes the share's connections that have lost their access.
func (e *Exporter) disconnectRevokedClients(ctx context.Context, name string) error {
	e.mu.Lock()
	s, isServed := e.services[name]
	current, withdrawn, timeout := e.sectionsOf(name), maps.Clone(e.draining), closeTimeout
	if !isServed && !e.mounts[name].readOnly {
		timeout = withdrawalTimeout
	}
	e.mu.Unlock()
	maps.DeleteFunc(withdrawn, func(_ string, at section) bool { return at.service != name })
	if _, group := e.server.pids(); group != 0 && (s.isRevoking || len(withdrawn) > 0) {
		processes, err := listConnections(e.server.dir, group)
		if err != nil {
			return err
		}
		var evictions errgroup.Group
		for pid, connections := range processes {
			if v := s.planEviction(connections, current, withdrawn); len(v.messages) > 0 {
				evictions.Go(func() error { return e.server.evict(ctx, pid, group, v, timeout) })
			}
		}
		if err := evictions.Wait(); err != nil {
			return err
		}
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	for admission := range withdrawn {
		delete(e.draining, admission)
	}
	if now := e.services[name]; now.isRevoking && now.admission == s.admission && now.revision == s.revision {
		now.isRevoking = false
		e.services[name] = now
	}
	return nil
}

// evict returns nil once the process has closed its revoked connections, or has exited.
func (s *server) evict(ctx context.Context, pid, group int, v eviction, timeout time.Duration) error {
	if !v.mustTerminate {
		closing, cancel := context.WithTimeout(ctx, timeout)
		defer cancel()
		cause := s.closeConnections(closing, pid, v)
		if cause == nil {
			return nil
		}
		if isAlive, err := isAliveInGroup(pid, group); !isAlive {
			return err
		}
		s.logger.Warn("samba: a client's process has not confirmed a revocation; the client loses all its open files", "pid", pid, "error", cause)
	}
	return terminateProcess(ctx, pid, group)
}

func (s *server) closeConnections(ctx context.Context, pid int, v eviction) error {
	if err := s.sendMessages(ctx, pid, v.messages...); err != nil {
		return err
	}
	for _, c := range v.revoked {
		err := pollUntil(ctx, func() (bool, error) {
			_, err := os.Stat(c.path)
			if errors.Is(err, fs.ErrNotExist) {
				return true, nil
			}
			return false, err
		})
		if err != nil {
			return err
		}
	}
	if !v.mayRevokeMore {
		return nil
	}
	return pollUntil(ctx, func() (bool, error) {
		isClosing, err := s.isClosingShare(ctx, pid)
		return !isClosing, err
	})
}
