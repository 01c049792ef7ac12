package seal

import (
	"crypto/hkdf"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"fmt"

	"github.com/cairn-storage/cairn"
)

// RepositorySecrets are the secrets of a backup repository. Their JSON form is stored.
type RepositorySecrets struct {
	ID              string `json:"id"` // restic's ID of the repository that the secrets are for
	Password        string `json:"password"`
	AccessKeyID     string `json:"access_key_id,omitempty"`
	SecretAccessKey string `json:"secret_access_key,omitempty"`
	RESTUser        string `json:"rest_user,omitempty"`
	RESTPassword    string `json:"rest_password,omitempty"`
	OldPassword     string `json:"old_password,omitempty"` // set until a change has removed its key
}

// RepositoryPassword returns the generated password of the repository with the name. It is derived
// and not random, so a request that fails after it has created the repository can be repeated.
func (k Key) RepositoryPassword(name string) (string, error) {
	password, err := hkdf.Key(sha256.New, k, nil, "repository-password/"+name, 20)
	if err != nil {
		return "", fmt.Errorf("password of repository %s: %w", name, err)
	}
	return hex.EncodeToString(password), nil
}

// SealRepository returns the value for the SealedSecrets of a section.
func (k Key) SealRepository(section string, secrets RepositorySecrets) ([]byte, error) {
	data, err := json.Marshal(secrets)
	if err != nil {
		return nil, fmt.Errorf("secrets of %s: %w", section, err)
	}
	return k.Seal(RepositoryKeys, section, data)
}

// OpenRepository returns the secrets of a repository's setting.
func (k Key) OpenRepository(s *cairn.Setting) (secrets RepositorySecrets, _ error) {
	data, err := k.Open(RepositoryKeys, s.Section, s.SealedSecrets)
	if err == nil {
		err = json.Unmarshal(data, &secrets)
	}
	if err != nil {
		return secrets, fmt.Errorf("%s: %w", s.Ref(), err)
	}
	return secrets, nil
}
