package seal

import (
	"encoding/json"
	"fmt"

	"github.com/cairn-storage/cairn"
)

const alertKeys Purpose = "alert-keys" // The owner is the alert's name.

// AlertSecrets are the secrets of an alert. Their JSON form is stored.
type AlertSecrets struct {
	Password      string `json:"password,omitempty"`
	URL           string `json:"url,omitempty"` // often contains a token
	SigningSecret string `json:"signing_secret,omitempty"`
}

// SealAlert returns the value for the SealedSecrets of an alert.
func (k Key) SealAlert(name string, secrets AlertSecrets) ([]byte, error) {
	data, err := json.Marshal(secrets)
	if err != nil {
		return nil, fmt.Errorf("secrets of alert %s: %w", name, err)
	}
	return k.Seal(alertKeys, name, data)
}

// OpenAlert returns the secrets of an alert.
func (k Key) OpenAlert(a *cairn.Alert) (secrets AlertSecrets, _ error) {
	data, err := k.Open(alertKeys, a.Name, a.SealedSecrets)
	if err == nil {
		err = json.Unmarshal(data, &secrets)
	}
	return secrets, err
}
