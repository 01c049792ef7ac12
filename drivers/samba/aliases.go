package samba

import (
	"errors"
	"io/fs"
	"os"
	"strconv"
	"strings"
)

// alias is a second section of smb.conf that offers a service under the share's readable name. It
// has its own admission file, so that a rename disconnects only the clients that use the name.
type alias struct {
	name, service, admission string
	// isRevoked is set from the removal of the admission file until the clients are disconnected.
	// The name is not reused meanwhile, because their processes would load the new share's settings.
	isRevoked bool
}

// desiredAliases returns the aliases of the current services, by lowercase name. It omits a name
// that several exports claim, as they do until all of them have learned of a rename. The caller
// holds e.mu.
func (e *Exporter) desiredAliases() map[string]alias {
	desired, claims := make(map[string]alias), make(map[string]int)
	for service, entry := range e.record.Served() {
		key := strings.ToLower(entry.Spec.Name)
		claims[key]++
		if _, isServed := e.services[service]; isServed && key != "" {
			desired[key] = alias{name: entry.Spec.Name, service: service}
		}
		if claims[key] > 1 {
			delete(desired, key)
		}
	}
	return desired
}

// revokeAliases closes the aliases that are no longer desired to new clients. The next reconcile
// run of their service disconnects the others. The caller holds e.mu.
func (e *Exporter) revokeAliases() error {
	desired := e.desiredAliases()
	for key, a := range e.aliases {
		if want := desired[key]; a.isRevoked || want.name == a.name && want.service == a.service {
			continue
		}
		if err := os.Remove(e.admissionFilePath(a.admission)); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		a.isRevoked = true
		e.aliases[key], e.draining[a.admission] = a, section{a.service, a.name}
	}
	return nil
}

// grantAliases creates the desired aliases whose names are free. The caller holds e.mu.
func (e *Exporter) grantAliases() error {
	for key, a := range e.aliases {
		if _, isDraining := e.draining[a.admission]; a.isRevoked && !isDraining {
			delete(e.aliases, key)
		}
	}
	for key, a := range e.desiredAliases() {
		if _, isTaken := e.aliases[key]; isTaken {
			continue
		}
		var err error
		if a.admission, err = e.createAdmissionFile(); err != nil {
			return err
		}
		e.aliases[key] = a
	}
	return nil
}

// createAdmissionFile creates an admission file with a new name. The caller holds e.mu.
func (e *Exporter) createAdmissionFile() (string, error) {
	e.lastAdmissionID++
	name := strconv.Itoa(e.lastAdmissionID)
	return name, os.WriteFile(e.admissionFilePath(name), []byte("0\n"), 0o600)
}
