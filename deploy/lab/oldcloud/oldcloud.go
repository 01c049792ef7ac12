// Package oldcloud serves recorded listings of Manila and Cinder on the loopback interface, for the
// tests of cairn takeover.
package oldcloud

import (
	"cmp"
	"embed"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"slices"
	"strconv"
	"strings"
	"testing"
)

//go:embed testdata/*.json
var recordings embed.FS

// What the recordings contain.
const (
	ManilaHost   = "ref@alpha#fake_pool_for_ALPHA"
	ShareProject = "f0c08062b2c34d348c47a856239050c2"
	// Share has two snapshots and two rules, and is public. The share of PlainDataset has neither.
	Share, Dataset = "fa6b9e55-7f7f-474f-9b01-765b8d9a4154", "manila_share_01354e2c_fe65_470a_9e73_820f40d46963"
	PlainDataset   = "manila_share_bac03565_ee43_45fc_94b8_cda17b19e376"
	ShareType      = "tempest-typeshare-type-2120549277"

	OlderShareSnapshot, OlderTag = "799972ab-b1f4-43dd-a7b3-ab59d76cc476", "manila_share_snapshot_d60f726c_8bf1_4c25_aa46_ef0787a06d73"
	NewerShareSnapshot, NewerTag = "65d5ad3b-1567-4350-9565-beb46713f7b0", "manila_share_snapshot_789258c2_f253_42aa_8af6_fccfa2bcbd62"

	ThinHost, ThickHost = "ref@fake#fake", "ref@fake#thick"
	VolumeProject       = "411e21af47044a0cb1ad6461dc80b8ce"
	// Volume has two snapshots, and is bootable. Clone was migrated, so its name has another ID.
	Volume           = "cbc39a51-221f-48c2-aa0a-1fba372b1f74"
	Clone, CloneName = "03330427-c7a1-4282-9939-d6ff93d2e53a", "volume-b78b571a-1b7a-49b4-b793-77f0f2067b79"
	ThickVolume      = "d1ad32f2-bcf7-4fe1-a32f-757c6186e06f"

	OlderVolumeSnapshot, NewerVolumeSnapshot = "b7295d5d-f52c-4bfa-824b-c3172c068a78", "870377e2-7d9b-4ed4-8f9f-e31139858af4"
)

const (
	token    = "old-token"
	password = `old: "secret" <&>`
)

// Item is an element of a listing.
type Item = map[string]any

// Listings has the lists of one service, by their key in a response.
type Listings map[string][]Item

// Find returns the item with the given ID.
func (l Listings) Find(key, id string) Item {
	return l[key][slices.IndexFunc(l[key], func(item Item) bool { return item["id"] == id })]
}

// Cloud is a Keystone, a Manila and a Cinder. Tests may edit the listings between requests. A
// request that would change something fails the test.
type Cloud struct {
	URL            string
	Manila, Cinder Listings
	// Failing is the end of a path whose requests get the status FailingStatus, or else 500.
	Failing       string
	FailingStatus int
}

// New starts a cloud whose back ends are running.
func New(t testing.TB) *Cloud {
	c, mux := &Cloud{}, http.NewServeMux()
	for name, listings := range map[string]*Listings{"manila": &c.Manila, "cinder": &c.Cinder} {
		text, err := recordings.ReadFile("testdata/" + name + ".json")
		if err = cmp.Or(err, json.Unmarshal(text, listings)); err != nil {
			t.Fatal(err)
		}
	}
	mux.HandleFunc("POST /identity/v3/auth/tokens", c.login)
	c.serve(mux, "/identity/v3/", &Listings{"projects": {{"id": ShareProject, "name": "web shop"}, {"id": VolumeProject, "name": "billing"}}}, map[string]string{"projects": "projects"})
	c.serve(mux, "/share/v2/", &c.Manila, map[string]string{
		"{$}": "versions", "services": "services", "shares/detail": "shares", "share_instances": "share_instances",
		"snapshots/detail": "snapshots", "snapshot-instances": "snapshot_instances", "share-access-rules": "access_list",
		"shares/{id}": "shares",
	})
	c.serve(mux, "/volume/v3/", &c.Cinder, map[string]string{
		"{$}": "versions", "{project}/os-services": "services", "{project}/volumes/detail": "volumes", "{project}/snapshots/detail": "snapshots",
		"{project}/volumes/{id}": "volumes",
	})
	mux.HandleFunc("/", func(w http.ResponseWriter, r *http.Request) {
		t.Errorf("the old cloud got the request %s %s", r.Method, r.URL)
		w.WriteHeader(http.StatusNotFound)
	})
	server := httptest.NewServer(mux)
	t.Cleanup(server.Close)
	c.URL = server.URL
	return c
}

// Env returns the variables of an administrator's openrc file.
func (c *Cloud) Env() map[string]string {
	return map[string]string{
		"OS_AUTH_URL": c.URL + "/identity/v3", "OS_USERNAME": "admin", "OS_PASSWORD": password,
		"OS_PROJECT_NAME": "admin", "OS_USER_DOMAIN_NAME": "Default", "OS_PROJECT_DOMAIN_NAME": "Default",
	}
}

// StopBackends makes all services show as down.
func (c *Cloud) StopBackends() {
	for _, service := range slices.Concat(c.Manila["services"], c.Cinder["services"]) {
		service["state"] = "down"
	}
}

func (c *Cloud) login(w http.ResponseWriter, r *http.Request) {
	var body struct {
		Auth struct {
			Identity struct {
				Password struct{ User struct{ Password string } }
			}
		}
	}
	if json.NewDecoder(r.Body).Decode(&body) != nil || body.Auth.Identity.Password.User.Password != password {
		w.WriteHeader(http.StatusUnauthorized)
		return
	}
	var catalog []string
	for kind, path := range map[string]string{"identity": "/identity/v3", "sharev2": "/share/v2", "volumev3": "/volume/v3/" + VolumeProject} {
		catalog = append(catalog, fmt.Sprintf(`{"type": %q, "endpoints": [{"interface": "public", "region": "RegionOne", "url": %q}]}`, kind, c.URL+path))
	}
	w.Header().Set("X-Subject-Token", token)
	w.WriteHeader(http.StatusCreated)
	_, _ = io.WriteString(w, `{"token": {"catalog": [`+strings.Join(catalog, ",")+`]}}`)
}

func (c *Cloud) serve(mux *http.ServeMux, root string, listings *Listings, keys map[string]string) {
	for path, key := range keys {
		mux.HandleFunc("GET "+root+path, func(w http.ResponseWriter, r *http.Request) {
			switch {
			case r.Header.Get("X-Auth-Token") != token:
				w.WriteHeader(http.StatusUnauthorized)
			case c.Failing != "" && strings.HasSuffix(r.URL.Path, c.Failing):
				http.Error(w, "<html>failed</html>", cmp.Or(c.FailingStatus, http.StatusInternalServerError))
			case r.PathValue("id") != "":
				serveItem(w, r, strings.TrimSuffix(key, "s"), (*listings)[key])
			default:
				_ = json.NewEncoder(w).Encode(Listings{key: selectItems((*listings)[key], r)})
			}
		})
	}
}

func serveItem(w http.ResponseWriter, r *http.Request, key string, all []Item) {
	i := slices.IndexFunc(all, func(item Item) bool { return item["id"] == r.PathValue("id") })
	if i < 0 {
		w.WriteHeader(http.StatusNotFound)
		return
	}
	_ = json.NewEncoder(w).Encode(Item{key: all[i]})
}

// selectItems applies a request's filters. A page has one item, as with osapi_max_limit = 1. Like
// the originals, Manila ignores the marker.
func selectItems(all []Item, r *http.Request) []Item {
	query := r.URL.Query()
	items := slices.DeleteFunc(slices.Clone(all), func(item Item) bool {
		return query.Has("share_id") && item["share_id"] != query.Get("share_id") || (item["is_soft_deleted"] == true) != query.Has("is_soft_deleted")
	})
	if !strings.HasSuffix(r.URL.Path, "/detail") {
		return items
	}
	if !query.Has("all_tenants") {
		return []Item{}
	}
	start, _ := strconv.Atoi(query.Get("offset"))
	if strings.HasPrefix(r.URL.Path, "/volume/") {
		start += slices.IndexFunc(items, func(item Item) bool { return item["id"] == query.Get("marker") }) + 1
	}
	return items[min(start, len(items)):min(start+1, len(items))]
}
