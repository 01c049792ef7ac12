package seal

import (
	"fmt"

	"github.com/cairn-storage/cairn"
)

// NewLoginSecret returns the secret of a password that a user chose for a protocol with logins.
// Every node must give that password to its SMB server, so the salt is the encrypted password.
func (k Key) NewLoginSecret(user, password string) (cairn.Secret, error) {
	salt, err := k.Seal(LoginPassword, user, []byte(password))
	return cairn.HashSecret(salt, password), err
}

// OpenLoginSecret returns the password of a login, whether it was generated or chosen.
func (k Key) OpenLoginSecret(user string, secret cairn.Secret) (string, error) {
	if !secret.IsChosenLogin() {
		return cairn.LoginPassword(k, secret.Salt), nil
	}
	password, err := k.Open(LoginPassword, user, secret.Salt)
	if err != nil {
		return "", fmt.Errorf("user %s: %w", user, err)
	}
	return string(password), nil
}
