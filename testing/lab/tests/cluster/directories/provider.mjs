// An OpenID Connect provider on port 443, with the certificate /tmp/server.crt and the accounts in /tmp/accounts.json.
// usage: node provider.mjs DIRECTORY-WITH-NODE_MODULES ISSUER REDIRECT-URI
import { existsSync, readFileSync } from "node:fs";
import { createServer } from "node:https";
import { text } from "node:stream/consumers";

const [libraries, issuer, redirectUri] = process.argv.slice(2);
const { default: Provider } = await import(`${libraries}/node_modules/oidc-provider/lib/index.js`);

const provider = new Provider(issuer, {
  clients: [{
    client_id: "cardume",
    client_secret: "client s3cret+",
    redirect_uris: [redirectUri],
    grant_types: ["authorization_code", "refresh_token"],
  }],
  // The strictest kind: a second use of a refresh token revokes its successors.
  rotateRefreshToken: true,
  claims: { profile: ["preferred_username"], groups: ["groups"] },
  pkce: { required: () => true },
  // The library's own pages load a font from the Internet.
  features: { devInteractions: { enabled: false } },
  findAccount(_, sub) {
    const claims = JSON.parse(readFileSync("/tmp/accounts.json", "utf8"))[sub];
    return claims && { accountId: sub, claims: () => ({ sub, ...claims }) };
  },
});

async function interact(request, response) {
  const { params } = await provider.interactionDetails(request, response);
  if (request.method === "GET") {
    response.setHeader("content-type", "text/html");
    return response.end('<form method="post"><input name="subject"><button>Sign in</button></form>');
  }
  const accountId = new URLSearchParams(await text(request)).get("subject");
  if (!accountId) {
    return provider.interactionFinished(request, response, { error: "access_denied" });
  }
  const grant = new provider.Grant({ accountId, clientId: params.client_id });
  grant.addOIDCScope(params.scope);
  await provider.interactionFinished(request, response, { login: { accountId }, consent: { grantId: await grant.save() } });
}

const callback = provider.callback();

// As other providers do for a client that their administrator has registered, it grants offline access unprompted.
function serve(request, response) {
  if (request.url.startsWith("/auth?")) {
    request.url += "&prompt=consent";
  }
  // While that file exists, a token is replaced at once, and the answer is late.
  if (request.url === "/token" && existsSync("/tmp/slow")) {
    const end = response.end.bind(response);
    response.end = (...answer) => setTimeout(() => end(...answer), 7000);
  }
  return callback(request, response);
}

const tls = { key: readFileSync("/tmp/server.key"), cert: readFileSync("/tmp/server.crt") };
createServer(tls, (request, response) => (request.url.startsWith("/interaction/") ? interact : serve)(request, response))
  .listen(443);
