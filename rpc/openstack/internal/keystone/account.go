package keystone

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync"
	"time"
)

// ServiceAccount calls the other services of a cloud as Cairn's user in an external Keystone.
type ServiceAccount struct {
	client *client
	region string

	mu      sync.Mutex
	catalog externalToken
	readAt  time.Time
}

// NewServiceAccount returns an account. It does not contact Keystone yet.
func NewServiceAccount(c ExternalConfig, region string) *ServiceAccount {
	return &ServiceAccount{client: newClient(c), region: region}
}

// Endpoint returns the URL of a service, or "" if the catalog has none in the region.
func (a *ServiceAccount) Endpoint(ctx context.Context, serviceType string) (string, error) {
	a.mu.Lock()
	url, age := a.catalog.endpoint(serviceType, a.region), time.Since(a.readAt)
	a.mu.Unlock()
	if url != "" && age < cacheTTL {
		return url, nil
	}
	response, body, err := a.client.callAsService(ctx, http.MethodGet, strings.TrimSuffix(a.client.tokensURL(), "tokens")+"catalog", http.Header{}, nil)
	if err != nil {
		return "", fmt.Errorf("catalog: %w", err)
	}
	if response.StatusCode != http.StatusOK {
		return "", fmt.Errorf("catalog: Keystone answered %s", response.Status)
	}
	var catalog externalToken
	if err := json.Unmarshal(body, &catalog); err != nil {
		return "", fmt.Errorf("catalog: %w", err)
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	a.catalog, a.readAt = catalog, time.Now()
	return catalog.endpoint(serviceType, a.region), nil
}

// RoundTrip implements http.RoundTripper for JSON requests. It adds the account's token, so the
// caller must not follow redirects.
func (a *ServiceAccount) RoundTrip(r *http.Request) (_ *http.Response, err error) {
	var body []byte
	if r.Body != nil {
		defer r.Body.Close()
		if body, err = io.ReadAll(r.Body); err != nil {
			return nil, err
		}
	}
	response, reply, err := a.client.callAsService(r.Context(), r.Method, r.URL.String(), r.Header, body)
	if err != nil {
		return nil, err
	}
	response.Body = io.NopCloser(bytes.NewReader(reply))
	return response, nil
}
