package samba

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/calls"
	"github.com/cairn-storage/cairn/drivers/record"
)

// change changes what is recorded, and makes smbd follow for the service of that name. It returns when nobody is served by other terms any more. A disk
// that hangs holds up no other service.
func (e *Exporter) change(ctx context.Context, name string, mutate func() error) error {
	if err := e.turn(name, mutate); err != nil {
		return err
	}
	_, err := calls.Do(ctx, &e.calls, name, func() (struct{}, error) { return struct{}{}, e.follow(ctx, name) })
	if errors.Is(err, context.DeadlineExceeded) && !errors.Is(err, cairn.ErrTimeout) {
		err = fmt.Errorf("%w: %w", cairn.ErrTimeout, err)
	}
	return err
}

// turn changes what is recorded, and closes the door if somebody may not go on: from then on nobody connects by the old terms, and who has is known.
func (e *Exporter) turn(name string, mutate func() error) error {
	e.mu.Lock()
	defer e.mu.Unlock()
	if err := mutate(); err != nil {
		return err
	}
	old, served := e.services[name]
	if next, wanted := e.wanted(name); !served || wanted && old.include(next) {
		return nil
	}
	if err := os.Remove(e.door(old.door)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	e.leaving[old.door] = name
	delete(e.services, name)
	return nil
}

func (e *Exporter) door(name string) string { return filepath.Join(e.server.dir, doorsDir, name) }

// wanted are the terms of a service by the record; false if it is to have no clients.
func (e *Exporter) wanted(name string) (terms, bool) {
	entry, ok := e.record.Served()[name]
	return e.terms[entry.Spec.ID], ok && len(entry.Spec.Rules) > 0
}

// follow ends the clients that came through doors of the service that are gone, and then serves it as it is wanted.
func (e *Exporter) follow(ctx context.Context, name string) error {
	if err := e.settleVersion(ctx, name); err != nil {
		return err
	}
	if err := e.part(ctx, name); err != nil {
		return err
	}
	e.mu.Lock()
	next, wanted := e.wanted(name)
	old, mounted := e.mounts[name]
	e.mu.Unlock()
	if mounted && (!wanted || old != next.place) {
		if err := unbind(ctx, old.point); err != nil {
			return err
		}
		e.mu.Lock()
		delete(e.mounts, name)
		e.mu.Unlock()
	}
	if wanted {
		e.mu.Lock()
		e.mounts[name] = next.place // before it is: whoever is not wanted any more then takes it away
		e.mu.Unlock()
		if err := bind(next.root, next.point, next.readOnly); err != nil {
			return err
		}
	}
	if err := e.publish(name, next.place); err != nil {
		return err
	}
	return e.awaitRevocations(ctx)
}

// part ends the clients that came through doors of the service that are gone.
func (e *Exporter) part(ctx context.Context, name string) error {
	e.mu.Lock()
	leaving := maps.Clone(e.leaving)
	e.mu.Unlock()
	for door, of := range leaving {
		if of != name {
			continue
		}
		if _, group := e.server.pids(); group != 0 {
			if err := end(ctx, e.server.dir, door, group); err != nil {
				return err
			}
		}
		e.mu.Lock()
		delete(e.leaving, door)
		e.mu.Unlock()
	}
	return nil
}

// publish tells smbd of the service as it is wanted by now, which has files at a place. A later call has another one, and does that itself.
func (e *Exporter) publish(name string, at place) error {
	e.mu.Lock()
	defer e.mu.Unlock()
	next, wanted := e.wanted(name)
	if wanted {
		if next.place != at {
			return fmt.Errorf("another call has changed it in the meantime: %w", cairn.ErrStale)
		}
		now, served := e.services[name]
		if !served {
			e.doors++
			now.door = strconv.Itoa(e.doors)
			if err := os.WriteFile(e.door(now.door), nil, 0o600); err != nil {
				return err
			}
		}
		now.terms = next
		e.services[name] = now
	}
	if err := e.writeSpace(name); err != nil {
		return err
	}
	if err := e.write(); err != nil {
		return err
	}
	return e.server.reload()
}

// write writes the files that smbd reads, users before what is theirs.
func (e *Exporter) write() error {
	accounts, ambiguous := unambiguous(e.servedAccounts())
	if len(ambiguous) > 0 {
		e.config.Logger.Warn("samba: users cannot log in, because their names differ only in case or have the same user ID; they get distinct logins when every node is upgraded",
			"count", len(ambiguous), "first", ambiguous[0])
	}
	users, groups, secrets := accountFiles(accounts)
	write := func(name string, text []byte, mode os.FileMode) error {
		return record.WriteFile(filepath.Join(e.server.dir, name), text, mode)
	}
	if err := errors.Join(write("passwd", users, 0o644), write("group", groups, 0o644), write("smbpasswd", secrets, 0o600)); err != nil {
		return err
	}
	revoked, err := e.revocations.publish(accounts) // only now: later processes cannot see an old password
	if err != nil {
		return err
	}
	if err := write(revokedFile, revoked, 0o600); err != nil {
		return err
	}
	return write(configFile, e.config.render(e.server.dir, e.services), 0o600)
}

// servedAccounts returns the accounts of all services, by name. It forgets those that no export has.
func (e *Exporter) servedAccounts() []Account {
	exported, served := make(map[string]bool), make(map[string]Account)
	for _, t := range e.terms {
		for _, account := range t.audience.accounts() {
			exported[account.Name] = true
		}
	}
	for _, s := range e.services {
		for _, account := range s.audience.accounts() {
			served[account.Name] = e.accounts[account.Name]
			exported[account.Name] = true
		}
	}
	maps.DeleteFunc(e.accounts, func(name string, _ Account) bool { return !exported[name] })
	return slices.SortedFunc(maps.Values(served), func(a, b Account) int { return strings.Compare(a.Name, b.Name) })
}
