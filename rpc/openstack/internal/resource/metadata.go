package resource

import (
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"net/http"
	"strings"
	"unicode/utf8"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/rest"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// Metadata serves the metadata of one kind of resource.
type Metadata struct {
	// Path is the pattern of the resource, such as "/shares/{share}".
	Path  string
	Since rest.Version
	// ETagSince is the first microversion with ETag and If-Match, or 0 if none has them.
	ETagSince rest.Version
	// Check validates the entries of a request. See CheckMetadata.
	Check func(map[string]string) error
	// Get returns the metadata of the request's resource.
	Get func(*rest.Request) (map[string]string, error)
	// Change changes the metadata of the request's resource, and returns the result.
	Change func(r *rest.Request, set map[string]string, remove []string) (map[string]string, error)
}

// SnapshotMetadata returns the metadata of a format's snapshots.
func SnapshotMetadata(format cairn.Format, since rest.Version, check func(map[string]string) error) Metadata {
	return Metadata{
		Path: "/snapshots/{snapshot}", Since: since, Check: check,
		Get: func(r *rest.Request) (map[string]string, error) {
			s, err := GetSnapshot(r, format, r.Param("snapshot"))
			return s.GetMetadata(), err
		},
		Change: func(r *rest.Request, set map[string]string, remove []string) (map[string]string, error) {
			s, err := GetSnapshot(r, format, r.Param("snapshot"))
			if err != nil {
				return nil, err
			}
			response, err := r.Snapshots.UpdateSnapshot(r.Context(), &pb.UpdateSnapshotRequest{Snapshot: s.GetId(), SetMetadata: set, RemoveMetadata: remove})
			return response.GetSnapshot().GetMetadata(), err
		},
	}
}

// CheckMetadata applies OpenStack's limits, which count characters. Cairn's API applies its own.
func CheckMetadata(metadata map[string]string, minValue, maxValue int) error {
	const maxKey = 255
	for key, value := range metadata {
		if n := utf8.RuneCountInString(key); n < 1 || n > maxKey {
			return rest.BadRequest("metadata key %.40q: want 1 to %d characters", key, maxKey)
		}
		if n := utf8.RuneCountInString(value); n < minValue || n > maxValue {
			return rest.BadRequest("metadata value of %.40q: want %d to %d characters", key, minValue, maxValue)
		}
	}
	return nil
}

// MissingKeys returns the keys to remove when metadata replaces old.
func MissingKeys(old, metadata map[string]string) (keys []string) {
	for key := range old {
		if _, ok := metadata[key]; !ok {
			keys = append(keys, key)
		}
	}
	return keys
}

// Routes returns the routes below Path.
func (m Metadata) Routes() []rest.Route {
	all, one := m.Path+"/metadata", m.Path+"/metadata/{key}"
	return []rest.Route{
		{Pattern: "GET " + all, Since: m.Since, Handle: m.list},
		{Pattern: "POST " + all, Since: m.Since, Handle: m.merge},
		{Pattern: "PUT " + all, Since: m.Since, Handle: m.replace},
		{Pattern: "GET " + one, Since: m.Since, Handle: m.getItem},
		{Pattern: "POST " + one, Since: m.Since, Handle: m.setItem},
		{Pattern: "PUT " + one, Since: m.Since, Handle: m.setItem},
		{Pattern: "DELETE " + one, Since: m.Since, Handle: m.deleteItem},
	}
}

func (m Metadata) hasETag(r *rest.Request) bool { return m.ETagSince != 0 && r.Version >= m.ETagSince }

func etagOf(metadata map[string]string) string {
	return fmt.Sprintf(`"%x"`, sha256.Sum256(fmt.Appendf(nil, "%q", metadata))) // fmt sorts the keys.
}

// getIfMatch returns the current metadata, unless it differs from the request's If-Match.
func (m Metadata) getIfMatch(r *rest.Request) (map[string]string, error) {
	metadata, err := m.Get(r)
	want := r.HTTP.Header.Get("If-Match")
	if err == nil && m.hasETag(r) && want != "" && want != "*" && !strings.Contains(want, strings.Trim(etagOf(metadata), `"`)) {
		return nil, rest.Errorf(http.StatusPreconditionFailed, "metadata: has changed since it was read; read it again")
	}
	return metadata, err
}

func (m Metadata) decode(r *rest.Request, key string) (map[string]string, error) {
	var entries map[string]rest.Text
	if err := r.DecodeKey(key, &entries); err != nil {
		return nil, err
	}
	if entries == nil {
		return nil, rest.BadRequest("%s: want an object", key)
	}
	metadata := TextMap(entries)
	return metadata, m.Check(metadata)
}

// TextMap converts the metadata of a request.
func TextMap(entries map[string]rest.Text) map[string]string {
	metadata := make(map[string]string, len(entries))
	for key, value := range entries {
		metadata[key] = string(value)
	}
	return metadata
}

func (m Metadata) list(r *rest.Request) (rest.Response, error) {
	metadata, err := m.Get(r)
	if err != nil {
		return rest.Response{}, err
	}
	if m.hasETag(r) {
		r.Header.Set("ETag", etagOf(metadata))
	}
	return rest.OK("metadata", metadata)
}

func (m Metadata) merge(r *rest.Request) (rest.Response, error) {
	metadata, err := m.decode(r, "metadata")
	if err == nil {
		metadata, err = m.Change(r, metadata, nil)
	}
	if err != nil {
		return rest.Response{}, err
	}
	return rest.OK("metadata", metadata)
}

func (m Metadata) replace(r *rest.Request) (rest.Response, error) {
	metadata, err := m.decode(r, "metadata")
	if err != nil {
		return rest.Response{}, err
	}
	old, err := m.getIfMatch(r)
	if err == nil {
		metadata, err = m.Change(r, metadata, MissingKeys(old, metadata))
	}
	if err != nil {
		return rest.Response{}, err
	}
	return rest.OK("metadata", metadata)
}

func (m Metadata) findItem(r *rest.Request) (value string, _ error) {
	metadata, err := m.Get(r)
	value, ok := metadata[r.Param("key")]
	if err == nil && !ok {
		err = notFound("metadata key", r.Param("key"))
	}
	return value, err
}

func (m Metadata) getItem(r *rest.Request) (rest.Response, error) {
	value, err := m.findItem(r)
	if err != nil {
		return rest.Response{}, err
	}
	return rest.OK("meta", rest.Object{r.Param("key"): value})
}

func (m Metadata) setItem(r *rest.Request) (rest.Response, error) {
	var body map[string]json.RawMessage
	if err := r.Decode(&body); err != nil {
		return rest.Response{}, err
	}
	// Manila uses both names.
	name := "meta"
	if body["metadata"] != nil {
		name = "metadata"
	}
	item, err := m.decode(r, name)
	if err != nil {
		return rest.Response{}, err
	}
	if _, ok := item[r.Param("key")]; !ok || len(item) != 1 {
		return rest.Response{}, rest.BadRequest("%s: want only the key that the URL names", name)
	}
	if _, err = m.getIfMatch(r); err == nil {
		_, err = m.Change(r, item, nil)
	}
	if err != nil {
		return rest.Response{}, err
	}
	return rest.OK(name, item)
}

func (m Metadata) deleteItem(r *rest.Request) (rest.Response, error) {
	_, err := m.findItem(r)
	if err == nil {
		_, err = m.Change(r, nil, []string{r.Param("key")})
	}
	return rest.Empty(http.StatusOK, err)
}
