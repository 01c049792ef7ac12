package cinder

import (
	"encoding/json"
	"fmt"
	"math"
	"net/http"
	"time"

	"github.com/google/uuid"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/resource"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/rest"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// encryptionRoutes returns the routes of a type's encryption record. The record gives the type
// the extra spec cairn.SpecEncrypted, so only a type without volumes can get or lose one. The nodes
// encrypt, whatever provider and location it names.
func encryptionRoutes() []rest.Route {
	return []rest.Route{
		{Pattern: "GET /types/{type}/encryption", Admin: true, Handle: showEncryption},
		{Pattern: "GET /types/{type}/encryption/{key}", Admin: true, Handle: showEncryption},
		{Pattern: "POST /types/{type}/encryption", Admin: true, Handle: createEncryption},
		{Pattern: "PUT /types/{type}/encryption/{key}", Admin: true, Handle: updateEncryption},
		{Pattern: "DELETE /types/{type}/encryption/{key}", Admin: true, Handle: deleteEncryption},
		{Pattern: "GET /volumes/{volume}/encryption", Handle: onVolume(showVolumeEncryption)},
	}
}

// checkEncryptionRecord returns an error if a type has a record that is not in effect, as one with
// asynchronous replication does. Its placement filter does the same for Cairn's API.
func checkEncryptionRecord(t *pb.ShareType) error {
	if t.GetAnnotations()[resource.EncryptionKey] != "" && t.GetSpecs()[cairn.SpecEncrypted] != "true" {
		return rest.BadRequest("type %q: has an encryption record, but does not encrypt volumes; an administrator can set replication_type=sync", resource.TypeName(t))
	}
	return nil
}

// showVolumeEncryption names no key, because hosts would request it from Barbican.
func showVolumeEncryption(*rest.Request, volumeState) (rest.Response, error) {
	return rest.OK("encryption_key_id", nil)
}

type encryptionSettings struct {
	Provider *string   `json:"provider"`
	Location string    `json:"control_location"`
	Cipher   *string   `json:"cipher"`
	KeySize  *rest.Int `json:"key_size"`
}

type createdEncryptionView struct {
	encryptionSettings
	ID   string `json:"encryption_id"`
	Type string `json:"volume_type_id"`
}

// encryptionRecord is both the stored form and the view.
type encryptionRecord struct {
	createdEncryptionView
	CreatedAt rest.Time `json:"created_at"`
	UpdatedAt rest.Time `json:"updated_at"`
	DeletedAt rest.Time `json:"deleted_at"`
	Deleted   bool      `json:"deleted"`
}

func noEncryptionError(r *rest.Request) error {
	return rest.NotFound("type %s: has no encryption record", r.Param("type"))
}

func showEncryption(r *rest.Request) (rest.Response, error) {
	t, err := resource.GetType(r, cairn.FormatBlock, r.Param("type"))
	if err != nil {
		return rest.Response{}, err
	}
	var fields map[string]json.RawMessage
	if err := parseEncryption(t.GetAnnotations(), &fields); err != nil {
		return rest.Response{}, err
	}
	key := r.Param("key")
	switch {
	case key == "":
		return rest.Response{Status: http.StatusOK, Body: fields}, nil
	case fields[key] == nil:
		return rest.Response{}, rest.NotFound("type %s: has no encryption setting %.60q", t.GetId(), key)
	}
	return rest.OK(key, fields[key])
}

// parseEncryption leaves "into" unchanged if the type has no record.
func parseEncryption(annotations map[string]string, into any) error {
	if text := annotations[resource.EncryptionKey]; text != "" && json.Unmarshal([]byte(text), into) != nil {
		return rest.Conflict("encryption record: was changed outside this API and cannot be read; delete it")
	}
	return nil
}

// storeEncryption applies the request's settings to a record, and stores it.
func storeEncryption(r *rest.Request, edit *resource.TypeEdit, record *encryptionRecord) error {
	if err := r.DecodeKey("encryption", &record.encryptionSettings); err != nil {
		return err
	}
	switch {
	case record.Provider == nil: // gophercloud's updates send an empty one.
		return rest.BadRequest("provider: is missing")
	case record.Location != cairn.ConsumerFrontEnd && record.Location != cairn.ConsumerBackEnd:
		return rest.BadRequest("control_location %.40q: want front-end or back-end", record.Location)
	case record.KeySize != nil && (*record.KeySize < 0 || *record.KeySize > math.MaxInt32):
		return rest.BadRequest("key_size %d: want 0 to %d", *record.KeySize, math.MaxInt32)
	}
	text, err := r.Marshal(record)
	if err != nil {
		return fmt.Errorf("encryption record: %w", err)
	}
	edit.Annotations[resource.EncryptionKey], edit.RequireUnused = string(text), true
	return nil
}

func createEncryption(r *rest.Request) (rest.Response, error) {
	record := encryptionRecord{CreatedAt: rest.NewTime(time.Now())}
	record.ID, record.Type = uuid.NewString(), r.Param("type")
	err := resource.EditType(r, cairn.FormatBlock, record.Type, func(edit *resource.TypeEdit) error {
		if edit.Annotations[resource.EncryptionKey] != "" {
			return rest.BadRequest("type %s: already has an encryption record; update or delete it", record.Type)
		}
		return storeEncryption(r, edit, &record)
	})
	if err != nil {
		return rest.Response{}, err
	}
	return rest.OK("encryption", record.createdEncryptionView)
}

func updateEncryption(r *rest.Request) (rest.Response, error) {
	var record encryptionRecord
	err := resource.EditType(r, cairn.FormatBlock, r.Param("type"), func(edit *resource.TypeEdit) error {
		if edit.Annotations[resource.EncryptionKey] == "" {
			return noEncryptionError(r)
		}
		if err := parseEncryption(edit.Annotations, &record); err != nil {
			return err
		}
		record.UpdatedAt = rest.NewTime(time.Now())
		return storeEncryption(r, edit, &record)
	})
	if err != nil {
		return rest.Response{}, err
	}
	return rest.OK("encryption", record.encryptionSettings)
}

func deleteEncryption(r *rest.Request) (rest.Response, error) {
	return rest.Empty(http.StatusAccepted, resource.EditType(r, cairn.FormatBlock, r.Param("type"), func(edit *resource.TypeEdit) error {
		if edit.Annotations[resource.EncryptionKey] == "" {
			return noEncryptionError(r)
		}
		delete(edit.Annotations, resource.EncryptionKey)
		return nil
	}))
}
