# shellcheck shell=bash
# Sourced by the scripts of the image. Derives the address, token and TLS files for reaching a node
# from the node's own variables. The variables of the command line, such as RKV_NODE, take precedence.

scheme=http
tls_mode=${RKV_TLS__HTTP-}
if [[ -n ${RKV_TLS__CERT_FILE-} && ${tls_mode,,} != off ]]; then
  scheme=https
  [[ -z ${RKV_TLS__CA_FILE-} ]] || export RKV_CA_FILE=${RKV_CA_FILE:-$RKV_TLS__CA_FILE}
  # With tls.auth_clients, the node's certificate also serves as the client certificate.
  export RKV_CERT_FILE=${RKV_CERT_FILE:-$RKV_TLS__CERT_FILE}
  export RKV_KEY_FILE=${RKV_KEY_FILE:-${RKV_TLS__KEY_FILE-}}
fi

# Prints address $1 as a URL.
url() { [[ $1 == *://* ]] && echo "$1" || echo "$scheme://$1"; }

listener=${RKV_LISTEN__HTTP:-127.0.0.1:8098}
listener=${listener/#0.0.0.0:/127.0.0.1:}
# This wildcard includes IPv4, and a container may lack [::1].
listener=${listener/#\[::\]:/127.0.0.1:}
# Probes use no DNS name, so that an outage of DNS does not restart the nodes.
probe_url=$(url "${RKV_NODE:-$listener}")
# A certificate usually covers the advertised name, but not the loopback address.
[[ $scheme == http ]] || listener=${RKV_ADVERTISE__HTTP:-$listener}
RKV_NODE=$(url "${RKV_NODE:-$listener}")
export RKV_NODE

if [[ -z ${RKV_TOKEN-} && -n ${RKV_HTTP__TOKEN_FILE-} ]]; then
  token_options=(--token-file "$RKV_HTTP__TOKEN_FILE")
else
  token_options=()
  [[ -z ${RKV_HTTP__TOKEN-} ]] || export RKV_TOKEN=${RKV_TOKEN:-$RKV_HTTP__TOKEN}
fi

admin() { rkv "${token_options[@]}" "$@"; }

# Succeeds if this container's node returns 200 for path $1. Like the kubelet, it does not verify
# the node's certificate: it sends no secret, and a restart would not renew the certificate.
probe() {
  curl --silent --show-error --fail-with-body --insecure --noproxy '*' --max-time 5 \
    ${RKV_CERT_FILE:+--cert "$RKV_CERT_FILE" --key "${RKV_KEY_FILE-}"} "$probe_url$1"
}
