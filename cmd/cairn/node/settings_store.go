package node

import (
	"encoding/json"
	"fmt"
	"maps"
	"path/filepath"
	"sync"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/record"
	peerv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/peer/v1"
)

// settingsFile, in the data directory, has the cluster's settings that have passed this node's
// checks. The replicated state owns them. With the copy, a starting node fences and serves its
// protocols before it has caught up.
const settingsFile = "settings.json"

// savedSetting is a cairn.Setting in settingsFile.
type savedSetting struct {
	Values        map[string]string `json:"values,omitempty"`
	SealedSecrets []byte            `json:"sealed_secrets,omitempty"`
	UpdatedAt     int64             `json:"updated_at"`
}

// settingStore holds what this node has done with the cluster's settings, by section.
type settingStore struct {
	path    string
	writing sync.Mutex // orders the writes of the file, during which mu is free

	mu       sync.Mutex
	rows     map[string]savedSetting // the contents of the file
	inEffect map[string]*cairn.Setting
	states   map[string]*peerv1.SectionState
}

// loadSettings returns an empty store together with an error if the file cannot be read.
func loadSettings(dataDir string) (*settingStore, error) {
	s := &settingStore{
		path: filepath.Join(dataDir, settingsFile), rows: make(map[string]savedSetting),
		inEffect: make(map[string]*cairn.Setting), states: make(map[string]*peerv1.SectionState),
	}
	var rows map[string]savedSetting
	data, err := record.ReadFile(s.path)
	if err == nil && data != nil {
		err = json.Unmarshal(data, &rows)
	}
	if err != nil {
		return s, fmt.Errorf("%s: %w", s.path, err)
	}
	maps.Copy(s.rows, rows)
	return s, nil
}

// WithClusterProtocols returns the configuration with the protocols that the node has got from its
// cluster.
func (c Config) WithClusterProtocols() (Config, error) {
	store, err := loadSettings(c.DataDir)
	if err != nil {
		return c, err
	}
	for _, protocol := range cairn.SettingProtocols() {
		if row := store.saved(string(protocol)); row != nil && !c.hasSection(row.Section) {
			next, err := c.withProtocol(row)
			if err != nil {
				return c, err
			}
			c = next
		}
	}
	return c, nil
}

func (s *settingStore) savedRows() map[string]savedSetting {
	s.mu.Lock()
	defer s.mu.Unlock()
	return maps.Clone(s.rows)
}

// saved returns the setting that the node uses at its next start, or nil.
func (s *settingStore) saved(section string) *cairn.Setting {
	row, ok := s.savedRows()[section]
	if !ok {
		return nil
	}
	return &cairn.Setting{Section: section, Values: row.Values, SealedSecrets: row.SealedSecrets, UpdatedAt: row.UpdatedAt}
}

// save stores the setting of a section durably. A nil row removes it.
func (s *settingStore) save(section string, row *cairn.Setting) error {
	s.writing.Lock()
	defer s.writing.Unlock()
	rows := s.savedRows()
	if rows[section].UpdatedAt == updatedAt(row) {
		return nil
	}
	if delete(rows, section); row != nil {
		rows[section] = savedSetting{row.Values, row.SealedSecrets, row.UpdatedAt}
	}
	data, err := json.Marshal(rows)
	if err == nil {
		err = record.WriteFile(s.path, data, 0o600)
	}
	if err != nil {
		return fmt.Errorf("save the setting: %w", err)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.rows = rows
	return nil
}

// updatedAt identifies the version of a setting. It is 0 for nil.
func updatedAt(row *cairn.Setting) int64 {
	if row == nil {
		return 0
	}
	return row.UpdatedAt
}

// setInEffect records the setting that the node uses, which may be nil.
func (s *settingStore) setInEffect(section string, row *cairn.Setting) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.inEffect[section] = row; row == nil {
		delete(s.inEffect, section)
	}
}

func (s *settingStore) allInEffect() map[string]*cairn.Setting {
	s.mu.Lock()
	defer s.mu.Unlock()
	return maps.Clone(s.inEffect)
}

// setState records the result of an attempt to apply a setting, or to remove it if row is nil.
func (s *settingStore) setState(section string, row *cairn.Setting, state cairn.SettingState, reason string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.states[section] = &peerv1.SectionState{State: string(state), Reason: reason, UpdatedAt: updatedAt(row)}
	if row == nil && state == cairn.SettingApplied {
		delete(s.states, section)
	}
}

func (s *settingStore) allStates() map[string]*peerv1.SectionState {
	s.mu.Lock()
	defer s.mu.Unlock()
	return maps.Clone(s.states)
}
