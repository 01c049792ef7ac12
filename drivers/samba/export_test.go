package samba

import (
	"context"
	"errors"
	"path/filepath"
)

// RecheckAsDomain handles all connections to a share as after the removal of a domain rule, without
// terminating a process. There is no domain, so isDenied replaces Samba's decision.
func (e *Exporter) RecheckAsDomain(ctx context.Context, name string, isDenied bool) error {
	e.mu.Lock()
	s, sections := e.services[name], e.sectionsOf(name)
	e.mu.Unlock()
	s.access, s.isRevoking, s.revision = accessList{domainWriters: []string{"staff"}}, true, s.revision+1
	_, group := e.server.pids()
	processes, err := listConnections(e.server.dir, group)
	for pid, connections := range processes {
		v := s.planEviction(connections, sections, nil)
		if isDenied {
			v.messages[0].kind = msgCloseShare
		}
		err = errors.Join(err, e.server.closeConnections(ctx, pid, v))
	}
	return err
}

// ConfigPath returns the path of smb.conf.
func (e *Exporter) ConfigPath() string { return filepath.Join(e.server.dir, configFile) }
