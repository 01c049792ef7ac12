package identity

import (
	"bytes"
	"encoding/base64"
	"errors"
	"fmt"
	"io"

	"filippo.io/age"

	"github.com/cairn-storage/cairn"
)

// ErrWrongPassphrase means that a passphrase does not open a recovery key.
var ErrWrongPassphrase = fmt.Errorf("recovery passphrase: is wrong: %w", cairn.ErrDenied)

// NewRecoveryKey creates a key pair whose private part opens with the passphrase. Each attempt to
// open it takes about one second and 256 MiB.
func NewRecoveryKey(passphrase string) (cairn.RecoveryKey, error) {
	private, err := age.GenerateX25519Identity()
	if err != nil {
		return cairn.RecoveryKey{}, fmt.Errorf("recovery key: %w", err)
	}
	recipient, err := age.NewScryptRecipient(passphrase)
	if err != nil {
		return cairn.RecoveryKey{}, fmt.Errorf("recovery passphrase: %v: %w", err, cairn.ErrInvalid)
	}
	sealed, err := encryptAge([]byte(private.String()), recipient)
	return cairn.RecoveryKey{Public: private.Recipient().String(), Sealed: base64.StdEncoding.EncodeToString(sealed)}, err
}

// CheckPassphrase returns an error unless the passphrase opens what is encrypted for the key.
func CheckPassphrase(key cairn.RecoveryKey, passphrase string) error {
	_, err := openRecoveryKey(key, passphrase)
	return err
}

func openRecoveryKey(key cairn.RecoveryKey, passphrase string) (*age.X25519Identity, error) {
	damaged := fmt.Errorf("recovery key: is damaged: %w", cairn.ErrCorrupt)
	sealed, err := base64.StdEncoding.DecodeString(key.Sealed)
	if err != nil {
		return nil, damaged
	}
	opener, err := age.NewScryptIdentity(passphrase)
	if err != nil { // The passphrase is empty.
		return nil, ErrWrongPassphrase
	}
	text, err := decryptAge(sealed, opener)
	if _, isWrong := errors.AsType[*age.NoIdentityMatchError](err); isWrong {
		return nil, ErrWrongPassphrase
	}
	if err != nil {
		return nil, damaged
	}
	private, err := age.ParseX25519Identity(string(text))
	if err != nil || private.Recipient().String() != key.Public {
		return nil, damaged
	}
	return private, nil
}

func encryptForRecovery(key Key, recovery cairn.RecoveryKey) ([]byte, error) {
	recipient, err := age.ParseX25519Recipient(recovery.Public)
	if err != nil {
		return nil, fmt.Errorf("recovery key: %v: %w", err, cairn.ErrInvalid)
	}
	return encryptAge(key, recipient)
}

func encryptAge(data []byte, recipient age.Recipient) ([]byte, error) {
	var sealed bytes.Buffer
	out, err := age.Encrypt(&sealed, recipient)
	if err == nil {
		_, err = out.Write(data)
		err = errors.Join(err, out.Close())
	}
	if err != nil {
		return nil, fmt.Errorf("recovery key: %w", err)
	}
	return sealed.Bytes(), nil
}

func decryptAge(sealed []byte, opener age.Identity) ([]byte, error) {
	in, err := age.Decrypt(bytes.NewReader(sealed), opener)
	if err != nil {
		return nil, err
	}
	return io.ReadAll(in)
}
