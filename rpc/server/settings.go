package server

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"unicode"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/internal/seal"
	peerv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/peer/v1"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// Settings connects the cluster's settings to the nodes, which alone know what the values mean.
type Settings interface {
	// CheckSetting rejects values that are invalid, or that only a node's own file may have.
	CheckSetting(context.Context, *cairn.Setting) error
	// OpenRepository verifies the secrets of a repository, and returns its ID. isNew accepts any
	// repository at the location, and creates one if there is none.
	OpenRepository(ctx context.Context, row *cairn.Setting, isNew bool) (id string, err error)
	// ReadConfig queries a node for its configuration.
	ReadConfig(context.Context, cairn.NodeID) (*peerv1.ReadConfigResponse, error)
	// MemberRepository replaces Storage.MemberRepository, which cannot change.
	MemberRepository() string
}

// settingService implements pb.SettingServiceServer.
type settingService struct {
	pb.UnimplementedSettingServiceServer
	*Server
}

// maxRepositorySecret limits each secret of a repository, in bytes.
const maxRepositorySecret = 1 << 10

// memberRepository returns the name of the repository that is open to members, or "".
func (s *Server) memberRepository() string {
	if s.cfg.Settings == nil {
		return s.cfg.MemberRepository
	}
	return s.cfg.Settings.MemberRepository()
}

func settingPB(row *cairn.Setting) *pb.Setting {
	ref := row.Ref()
	return &pb.Setting{Kind: string(ref.Kind), Name: ref.Name, Values: row.Values, UpdatedAt: formatTimestamp(row.UpdatedAt)}
}

func checkProtocolName(name string) error {
	if !slices.Contains(cairn.SettingProtocols(), cairn.Protocol(name)) {
		return fmt.Errorf("protocol %s: want one of %s; WebDAV is always enabled: %w",
			quoteTruncated(name), strings.Join(toStrings(cairn.SettingProtocols()), ", "), cairn.ErrInvalid)
	}
	return nil
}

// putSetting commits a copy of the section's setting after edit has changed it. prepare, which may be
// nil, runs last before a commit. putSetting returns the row as it is stored, or would be.
func (s *settingService) putSetting(ctx context.Context, m *pb.Mutation, section string, edit, prepare func(*cairn.Setting) error) (*cairn.Setting, error) {
	if s.cfg.Settings == nil {
		return nil, fmt.Errorf("settings: this server cannot apply them: %w", cairn.ErrNotSupported)
	}
	row := cairn.Setting{Section: section, Values: map[string]string{}}
	out, err := s.commitMutation(ctx, change{
		mutation: m,
		replay:   func(string) fsm.Command { return &fsm.PutSetting{Setting: row} },
		build: func(v *fsm.View) (fsm.Command, error) {
			if old := v.Setting(section); old != nil {
				row.SealedSecrets, row.UpdatedAt = old.SealedSecrets, old.UpdatedAt
				maps.Copy(row.Values, old.Values)
			}
			if err := edit(&row); err != nil {
				return nil, err
			}
			if err := s.cfg.State.Machine().DryRun(fsm.Meta{At: s.nowNanos()}, &fsm.PutSetting{Setting: row}).Err; err != nil {
				return nil, err
			}
			// A request that will be rejected must not create a repository.
			err := s.cfg.Settings.CheckSetting(ctx, &row)
			if err == nil && prepare != nil && !m.GetDryRun() && len(v.OutdatedNodeNames(fsm.Version(&fsm.PutSetting{}))) == 0 {
				err = prepare(&row)
			}
			return &fsm.PutSetting{Setting: row}, err
		},
	})
	if err != nil || out.isDryRun {
		return &row, err
	}
	return cmp.Or(out.view.Setting(section), &row), nil
}

// EnableProtocol sets a protocol for all nodes.
func (s *settingService) EnableProtocol(ctx context.Context, req *pb.EnableProtocolRequest) (*pb.EnableProtocolResponse, error) {
	if err := checkProtocolName(req.GetName()); err != nil {
		return nil, err
	}
	row, err := s.putSetting(ctx, req.GetMutation(), req.GetName(), func(row *cairn.Setting) error {
		if req.GetReplace() {
			clear(row.Values)
		}
		maps.Copy(row.Values, req.GetValues())
		maps.DeleteFunc(row.Values, func(_, value string) bool { return value == "" })
		return nil
	}, nil)
	if err != nil {
		return nil, err
	}
	return &pb.EnableProtocolResponse{Setting: settingPB(row)}, nil
}

// DisableProtocol removes a protocol from the cluster's settings.
func (s *settingService) DisableProtocol(ctx context.Context, req *pb.DisableProtocolRequest) (*pb.DisableProtocolResponse, error) {
	if err := checkProtocolName(req.GetName()); err != nil {
		return nil, err
	}
	_, err := s.commitMutation(ctx, fixedChange(req.GetMutation(), &fsm.DeleteSetting{Section: req.GetName()}))
	return &pb.DisableProtocolResponse{}, err
}

// AddRepository sets a backup repository for all nodes.
func (s *settingService) AddRepository(ctx context.Context, req *pb.AddRepositoryRequest) (*pb.AddRepositoryResponse, error) {
	if err := cmp.Or(checkRepositoryName(req.GetName()), checkRepositorySecrets(req)); err != nil {
		return nil, err
	}
	key := seal.Key(s.cfg.AttachmentKey)
	generated, err := key.RepositoryPassword(req.GetName())
	if err != nil {
		return nil, err
	}
	var oldSecrets []byte
	// The location of a known repository is empty if its storage is not mounted. A new repository
	// there would take the backups, and vanish below the next mount.
	open := func(row *cairn.Setting) error {
		isNew := oldSecrets == nil || req.GetRelocate()
		if !isNew && bytes.Equal(oldSecrets, row.SealedSecrets) {
			return nil
		}
		id, err := s.cfg.Settings.OpenRepository(ctx, row, isNew)
		if err != nil {
			return err
		}
		return updateRepositorySecrets(key, row, seal.RepositorySecrets{ID: id}, generated, false)
	}
	unlock, err := s.lockRepositories(ctx, req.GetName())
	if err != nil {
		return nil, err
	}
	defer unlock()
	row, err := s.putSetting(ctx, req.GetMutation(), cairn.RepositorySection(req.GetName()), func(row *cairn.Setting) error {
		oldSecrets = row.SealedSecrets
		old := row.Values[cairn.SettingLocation]
		if old != "" && old != req.GetLocation() && !req.GetRelocate() {
			return fmt.Errorf("%s: is at %s; choose another name, or ask to relocate it: %w", row.Ref(), old, cairn.ErrExists)
		}
		row.Values[cairn.SettingLocation] = req.GetLocation()
		if req.GetMembers() {
			row.Values[cairn.SettingMembers] = "true"
		} else if req.Members != nil {
			delete(row.Values, cairn.SettingMembers)
		}
		if err := s.setAppendOnly(row, req.GetAppendOnly()); err != nil {
			return err
		}
		given := seal.RepositorySecrets{
			Password: req.GetPassword(), AccessKeyID: req.GetAccessKeyId(), SecretAccessKey: req.GetSecretAccessKey(),
			RESTUser: req.GetRestUser(), RESTPassword: req.GetRestPassword(),
		}
		return updateRepositorySecrets(key, row, given, generated, old != req.GetLocation())
	}, open)
	if err != nil {
		return nil, err
	}
	response := &pb.AddRepositoryResponse{Setting: settingPB(row)}
	secrets, err := key.OpenRepository(row)
	if secrets.Password == generated && !req.GetMutation().GetDryRun() {
		response.Password = generated
	}
	return response, err
}

// lockRepositories serializes the changes of repositories. Two runs of "restic init" at one
// location would leave a damaged repository, and concurrent new keys could exceed their limit.
func (s *settingService) lockRepositories(ctx context.Context, name string) (unlock func(), _ error) {
	select {
	case s.addingRepository <- struct{}{}:
		return func() { <-s.addingRepository }, nil
	case <-ctx.Done():
		return nil, fmt.Errorf("repository %s: another one is still being added or changed; try again: %w", name, cairn.ErrBusy)
	}
}

// setAppendOnly applies the field append_only of a request, and checks the resulting row.
func (s *settingService) setAppendOnly(row *cairn.Setting, value string) error {
	if value == "off" {
		delete(row.Values, cairn.SettingAppendOnly)
	} else if value != "" {
		row.Values[cairn.SettingAppendOnly] = value
	}
	switch retention, err := row.AppendOnly(); {
	case err != nil:
		return err
	case retention > 0 && row.IsOpenToMembers(): // Cinder would retry each deletion for ever.
		return fmt.Errorf("%s: cannot be both append-only and open to members, who delete their backups; use two repositories: %w", row.Ref(), cairn.ErrInvalid)
	case retention > 0 || strings.HasPrefix(row.Values[cairn.SettingLocation], "rest:"):
		return s.checkRepositoryVersion(row, "a REST server or an append-only repository")
	}
	return nil
}

func (s *settingService) checkRepositoryVersion(row *cairn.Setting, feature string) error {
	if old := s.cfg.State.View().OutdatedNodeNames(fsm.RepositorySecretsVersion); len(old) > 0 {
		return fmt.Errorf("%s: %s needs a newer version on %s; upgrade first: %w", row.Ref(), feature, strings.Join(old, ", "), cairn.ErrUpgrade)
	}
	return nil
}

// checkSecretTexts does not quote the secrets, because errors are logged.
func checkSecretTexts(repository string, secrets ...string) error {
	for _, secret := range secrets {
		// Restic trims a password file, so the operator could not use such a password after a disaster.
		if len(secret) > maxRepositorySecret || strings.ContainsFunc(secret, unicode.IsControl) || secret != strings.TrimSpace(secret) {
			return fmt.Errorf("repository %s: a password or key must be one line of up to %d bytes, without spaces at its ends: %w", repository, maxRepositorySecret, cairn.ErrInvalid)
		}
	}
	return nil
}

func checkRepositorySecrets(req *pb.AddRepositoryRequest) error {
	if err := checkSecretTexts(req.GetName(), req.GetPassword(), req.GetAccessKeyId(), req.GetSecretAccessKey(), req.GetRestUser(), req.GetRestPassword()); err != nil {
		return err
	}
	if hasLogin := req.GetRestUser() != ""; hasLogin != (req.GetRestPassword() != "") || hasLogin && !strings.HasPrefix(req.GetLocation(), "rest:") {
		return fmt.Errorf("repository %s: a login needs its user, its password, and a location that starts with rest:: %w", req.GetName(), cairn.ErrInvalid)
	}
	hasKey := req.GetAccessKeyId() != ""
	if hasKey != (req.GetSecretAccessKey() != "") || hasKey && !strings.HasPrefix(req.GetLocation(), "s3:") {
		return fmt.Errorf("repository %s: an access key needs its ID, its secret, and a location that starts with s3:: %w", req.GetName(), cairn.ErrInvalid)
	}
	return nil
}

// updateRepositorySecrets keeps the sealed bytes if no secret changes, so that nothing is stored.
func updateRepositorySecrets(key seal.Key, row *cairn.Setting, given seal.RepositorySecrets, generated string, isMoved bool) (err error) {
	var old seal.RepositorySecrets
	if len(row.SealedSecrets) > 0 {
		if old, err = key.OpenRepository(row); err != nil {
			return err
		}
	}
	next := seal.RepositorySecrets{
		ID: cmp.Or(given.ID, old.ID), Password: cmp.Or(given.Password, old.Password, generated),
		AccessKeyID: cmp.Or(given.AccessKeyID, old.AccessKeyID), SecretAccessKey: cmp.Or(given.SecretAccessKey, old.SecretAccessKey),
		RESTUser: given.RESTUser, RESTPassword: given.RESTPassword,
	}
	if next.RESTUser == "" && !isMoved { // The new server would receive the password of the old one.
		next.RESTUser, next.RESTPassword = old.RESTUser, old.RESTPassword
	}
	if next.ID == old.ID && next.Password != old.OldPassword {
		next.OldPassword = old.OldPassword
	}
	if next != old {
		row.SealedSecrets, err = key.SealRepository(row.Section, next)
	}
	return err
}

// RemoveRepository removes a backup repository from the cluster's settings.
func (s *settingService) RemoveRepository(ctx context.Context, req *pb.RemoveRepositoryRequest) (*pb.RemoveRepositoryResponse, error) {
	if err := checkRepositoryName(req.GetName()); err != nil {
		return nil, err
	}
	_, err := s.commitMutation(ctx, fixedChange(req.GetMutation(), &fsm.DeleteSetting{Section: cairn.RepositorySection(req.GetName())}))
	return &pb.RemoveRepositoryResponse{}, err
}
