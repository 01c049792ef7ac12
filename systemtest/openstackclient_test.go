package systemtest

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"strings"
	"time"

	"github.com/cairn-storage/cairn/chaos/local"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

const cloudPassword = "correct horse"

// cloud is a cluster with a client for its OpenStack APIs.
type cloud struct {
	*cluster
	server *local.Server // gets the requests
	roots  *x509.CertPool
	token  string
	vars   map[string]any // values of $NAME in paths and bodies
	paths  []string       // resources that must read the same after an upgrade
}

// logInToCloud logs in as the administrator of a cluster whose servers have the OpenStack APIs.
func logInToCloud(running *cluster) *cloud {
	running.t.Helper()
	c := &cloud{cluster: running, server: running.Servers()[0], roots: x509.NewCertPool(), vars: map[string]any{"password": cloudPassword}}
	ca, err := c.CA()
	c.mustSucceed(err)
	c.roots.AppendCertsFromPEM(ca)
	api, err := c.API()
	c.mustSucceed(err)
	_, err = api.Accounts().SetPassword(c.t.Context(), &cairnv1.SetPasswordRequest{Password: cloudPassword})
	c.mustSucceed(err)
	c.logIn("admin", "default")
	return c
}

func (c *cloud) logIn(user, project string) {
	c.t.Helper()
	c.call("POST /identity/v3/auth/tokens", fmt.Sprintf(`{"auth": {"scope": {"project": {"id": %q}},
		"identity": {"methods": ["password"], "password": {"user": {"id": %q, "password": "$password"}}}}}`, project, user))
}

func (c *cloud) expand(text string) string {
	return os.Expand(text, func(name string) string {
		if c.vars[name] == nil {
			c.t.Fatalf("%s: $%s is not set", text, name)
		}
		return fmt.Sprint(c.vars[name])
	})
}

// send sends a request such as "GET /share/v2/shares". It uses the newest microversions of release
// 0.3.0.
func (c *cloud) send(request, body string) (status int, text []byte) {
	c.t.Helper()
	method, path, _ := strings.Cut(c.expand(request), " ")
	r, err := http.NewRequestWithContext(c.t.Context(), method, "https://"+c.server.HTTPAddress()+path, strings.NewReader(c.expand(body)))
	c.mustSucceed(err)
	r.Header = http.Header{
		"X-Auth-Token": {c.token}, "Content-Type": {"application/json"},
		"X-Openstack-Manila-Api-Version": {"2.73"}, "Openstack-Api-Version": {"volume 3.70"},
	}
	client := http.Client{Timeout: time.Minute, Transport: &http.Transport{TLSClientConfig: &tls.Config{RootCAs: c.roots}, DisableKeepAlives: true}}
	response, err := client.Do(r)
	c.mustSucceed(err)
	defer response.Body.Close()
	text, err = io.ReadAll(response.Body)
	c.mustSucceed(err)
	if token := response.Header.Get("X-Subject-Token"); token != "" {
		c.token = token
	}
	return response.StatusCode, text
}

// call sends a request that must succeed.
func (c *cloud) call(request, body string) jsonFields {
	c.t.Helper()
	status, text := c.send(request, body)
	if status >= http.StatusMultipleChoices {
		c.t.Fatalf("%s: status %d: %s", request, status, text)
	}
	var document map[string]any
	if len(text) > 0 {
		c.mustSucceed(json.Unmarshal(text, &document))
	}
	fields := jsonFields{}
	for key, value := range document {
		fields.add(key, value)
	}
	return fields
}

// create adds an object to a collection, stores its ID as $name, and waits for its status if one is
// given. It returns the response to the creation.
func (c *cloud) create(name, collection, body, status string) jsonFields {
	c.t.Helper()
	kind := strings.Split(body, `"`)[1] // The request and the response have the same outer key.
	created := c.call("POST "+collection, body)
	c.vars[name] = created[kind+".id"]
	path := collection + "/$" + name
	c.paths = append(c.paths, path)
	if status != "" {
		c.awaitFields(path, jsonFields{kind + ".status": status})
	}
	return created
}

// awaitFields waits until a resource has the given fields. It may have more.
func (c *cloud) awaitFields(path string, want jsonFields) {
	c.t.Helper()
	c.waitUntil(time.Minute, path, func(context.Context) (bool, error) {
		got := c.call("GET "+path, "")
		for key := range want {
			if value, ok := got[key]; !ok || value != want[key] {
				return false, fmt.Errorf("%s = %#v (present: %t), want %#v", key, value, ok, want[key])
			}
		}
		return true, nil
	})
}

// jsonFields contains the scalars of a JSON document under keys such as "shares.0.id", and the
// length of each list under a key such as "shares.#".
type jsonFields map[string]any

func (f jsonFields) add(path string, value any) {
	switch value := value.(type) {
	case map[string]any:
		for key, member := range value {
			f.add(path+"."+key, member)
		}
	case []any:
		f[path+".#"] = len(value)
		for i, element := range value {
			f.add(fmt.Sprint(path, ".", i), element)
		}
	default:
		f[path] = value
	}
}
