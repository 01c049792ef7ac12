package server

import (
	"cmp"
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/internal/seal"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// RepositoryKeys is an optional interface of Settings. Both methods can be repeated.
type RepositoryKeys interface {
	// AddRepositoryPassword returns nil when the password also opens the repository.
	AddRepositoryPassword(ctx context.Context, row *cairn.Setting, password string) error
	// RemoveOldRepositoryPassword returns nil when the old password in the row's secrets does not.
	RemoveOldRepositoryPassword(ctx context.Context, row *cairn.Setting) error
}

const (
	passwordChangeTimeout = 4 * time.Minute
	// The wait for all nodes to use a new password.
	newPasswordTimeout, newPasswordPollInterval = time.Minute, 200 * time.Millisecond
)

// ChangeRepositoryPassword adds a key, commits its password, and then removes the old key. So the
// committed password opens the repository after each step.
func (s *settingService) ChangeRepositoryPassword(ctx context.Context, req *pb.ChangeRepositoryPasswordRequest) (*pb.ChangeRepositoryPasswordResponse, error) {
	name, password := req.GetName(), req.GetPassword()
	if err := cmp.Or(checkRepositoryName(name), checkSecretTexts(name, password)); err != nil {
		return nil, err
	}
	// Restic drops a byte order mark from a password file, so the file would not open the repository.
	if password == "" || strings.HasPrefix(password, "\ufeff") {
		return nil, fmt.Errorf("repository %s: the new password is empty or starts with a byte order mark; save it as plain UTF-8: %w", name, cairn.ErrInvalid)
	}
	ctx, cancel := context.WithTimeout(ctx, passwordChangeTimeout)
	defer cancel()
	keys, ok := s.cfg.Settings.(RepositoryKeys)
	if !ok {
		return nil, fmt.Errorf("repository %s: this server cannot change its password: %w", name, cairn.ErrNotSupported)
	}
	unlock, err := s.lockRepositories(ctx, name)
	if err != nil {
		return nil, err
	}
	defer unlock()
	section := cairn.RepositorySection(name)
	row, err := s.putSetting(ctx, req.GetMutation(), section, s.checkCanChangePassword, s.editSecrets(func(row *cairn.Setting, secrets *seal.RepositorySecrets) error {
		if secrets.Password == password {
			return nil
		}
		// The row has one old password, so an unfinished change must end first.
		if err := s.removeOldPassword(ctx, keys, row, secrets); err != nil {
			return err
		}
		secrets.Password, secrets.OldPassword = password, secrets.Password
		return keys.AddRepositoryPassword(ctx, row, password)
	}))
	if err != nil {
		return nil, err
	}
	if !req.GetMutation().GetDryRun() {
		row, err = s.putSetting(ctx, nil, section, s.checkCanChangePassword, s.editSecrets(func(row *cairn.Setting, secrets *seal.RepositorySecrets) error {
			return s.removeOldPassword(ctx, keys, row, secrets)
		}))
	}
	if err != nil {
		return nil, fmt.Errorf("the new password is in use, but the old one may still work; repeat the request: %w", err)
	}
	return &pb.ChangeRepositoryPasswordResponse{Setting: settingPB(row)}, nil
}

func (s *settingService) checkCanChangePassword(row *cairn.Setting) error {
	switch {
	case row.UpdatedAt == 0:
		return fmt.Errorf("%s: is not set for the cluster; for one in a node's own file, use restic key passwd and edit the password file: %w", row.Ref(), cairn.ErrNotFound)
	case s.cfg.State.View().IsRestoreUnconfirmed():
		return fmt.Errorf("%s: is read-only, because the cluster was restored; an administrator must confirm the restore, unless it is a rehearsal: %w", row.Ref(), cairn.ErrPrecondition)
	}
	return s.checkRepositoryVersion(row, "a change of its password")
}

// editSecrets returns a function that seals a row's secrets again if edit has changed them.
func (s *settingService) editSecrets(edit func(*cairn.Setting, *seal.RepositorySecrets) error) func(*cairn.Setting) error {
	return func(row *cairn.Setting) error {
		key := seal.Key(s.cfg.AttachmentKey)
		old, err := key.OpenRepository(row)
		if err != nil {
			return err
		}
		next := old
		if err := edit(row, &next); err != nil || next == old {
			return err
		}
		row.SealedSecrets, err = key.SealRepository(row.Section, next)
		return err
	}
}

// removeOldPassword leaves the key in an append-only repository.
func (s *settingService) removeOldPassword(ctx context.Context, keys RepositoryKeys, row *cairn.Setting, secrets *seal.RepositorySecrets) error {
	hasOld := secrets.OldPassword != ""
	if secrets.OldPassword = ""; !hasOld || row.Values[cairn.SettingAppendOnly] != "" {
		return nil
	}
	if err := s.awaitNewPassword(ctx, row); err != nil {
		return err
	}
	return keys.RemoveOldRepositoryPassword(ctx, row)
}

// awaitNewPassword waits until each node that is up has opened the repository with the row.
func (s *settingService) awaitNewPassword(ctx context.Context, row *cairn.Setting) error {
	ctx, cancel := context.WithTimeout(ctx, newPasswordTimeout)
	defer cancel()
	for node := range s.cfg.State.View().Nodes() {
		for node.State != cairn.NodeDown && !node.IsWitness {
			config, err := s.cfg.Settings.ReadConfig(ctx, node.ID)
			section := config.GetSections()[row.Section]
			state := cairn.SettingState(section.GetState())
			if err == nil && (state == cairn.SettingInFile || state == cairn.SettingApplied && section.GetUpdatedAt() >= row.UpdatedAt) {
				break
			}
			select {
			case <-time.After(newPasswordPollInterval):
			case <-ctx.Done():
				return fmt.Errorf("%s: node %s has not opened it with the current password; check its state on that node: %w", row.Ref(), node.Name, cairn.ErrBusy)
			}
		}
	}
	return nil
}
