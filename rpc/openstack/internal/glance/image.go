package glance

import (
	"crypto/md5"
	"crypto/sha256"
	"crypto/sha512"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"hash"
	"io"
	"slices"
	"strings"
)

// Image is the record of an image.
type Image struct {
	ID              string `json:"id"`
	Name            string `json:"name"`
	Owner           string `json:"owner"`
	CreatedAt       string `json:"created_at"`
	Status          string `json:"status"`
	DiskFormat      string `json:"disk_format"`
	ContainerFormat string `json:"container_format"`
	Size            int64  `json:"size"`
	VirtualSize     int64  `json:"virtual_size"`
	MinDisk         int64  `json:"min_disk"` // GiB
	MinRAM          int64  `json:"min_ram"`
	Checksum        string `json:"checksum"` // MD5
	HashAlgorithm   string `json:"os_hash_algo"`
	Hash            string `json:"os_hash_value"`
	Visibility      string `json:"visibility"`
	Protected       bool   `json:"protected"`

	Properties map[string]string `json:"-"`
}

// HasStrongHash reports whether Client.Download verifies the data with a collision-resistant hash.
func (i *Image) HasStrongHash() bool {
	return i.Hash != "" && (i.HashAlgorithm == "sha256" || i.HashAlgorithm == "sha512")
}

// IsProperty reports whether a key of an image is a property that users set, and not an attribute
// or a property that Glance reserves.
func IsProperty(key string) bool {
	return !strings.HasPrefix(key, "os_glance") && !slices.Contains([]string{
		"id", "name", "status", "visibility", "protected", "checksum", "owner", "size", "virtual_size", "container_format", "disk_format", "created_at",
		"updated_at", "tags", "direct_url", "min_ram", "min_disk", "self", "file", "stores", "schema", "locations", "os_hidden", "os_hash_algo", "os_hash_value",
	}, key)
}

// UnmarshalJSON implements json.Unmarshaler. Glance sends properties beside the attributes.
func (i *Image) UnmarshalJSON(data []byte) error {
	type attributes Image
	if err := json.Unmarshal(data, (*attributes)(i)); err != nil {
		return err
	}
	var all map[string]any
	err := json.Unmarshal(data, &all)
	i.Properties = map[string]string{}
	for key, value := range all {
		if text, ok := value.(string); ok && IsProperty(key) {
			i.Properties[key] = text
		}
	}
	return err
}

// verifier compares the data of an image with its record.
type verifier struct {
	io.ReadCloser
	remaining int64
	hash      hash.Hash
	want      string // empty for an image that Glance only refers to
}

func newVerifier(image Image, data io.ReadCloser) *verifier {
	v := &verifier{ReadCloser: data, remaining: image.Size, hash: md5.New(), want: image.Checksum}
	switch image.HashAlgorithm {
	case "sha512":
		v.hash, v.want = sha512.New(), image.Hash
	case "sha256":
		v.hash, v.want = sha256.New(), image.Hash
	}
	return v
}

func (v *verifier) Read(p []byte) (int, error) {
	n, err := v.ReadCloser.Read(p)
	v.hash.Write(p[:n])
	switch v.remaining -= int64(n); {
	case v.remaining < 0, err == io.EOF && v.remaining > 0:
		return 0, errors.New("image data: has another size than the image's record")
	case err == io.EOF && v.want != "" && !strings.EqualFold(hex.EncodeToString(v.hash.Sum(nil)), v.want):
		return 0, errors.New("image data: has another checksum than the image's record")
	case err != nil && err != io.EOF:
		return n, fmt.Errorf("image data: %w", err)
	}
	return n, err
}
