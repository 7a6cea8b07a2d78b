/**
 * Node certificates. The optional cluster CA signs each node's id once, and nodes that have the
 * CA's public key accept only certified members. This file issues certificates for `navstar
 * certify` and reads the CA key and the certificate from the daemon's options.
 */
import { createPrivateKey, createPublicKey } from 'node:crypto'
import { existsSync } from 'node:fs'
import { readFile } from 'node:fs/promises'
import { join } from 'node:path'
import { NavstarError } from '../../base/errors.ts'
import { createFileIfAbsent } from '../../base/files.ts'
import { silentLog } from '../../base/log.ts'
import type { NodeId } from '../../model/node.ts'
import type { GossipOptions } from '../config.ts'
import { encodeCertificatePayload } from '../wire/codec.ts'
import {
  createMessageSigner,
  exportPublicKey,
  generateNodeKeyPair,
  signCertificate,
  verifyEd25519,
} from './signer.ts'
import { ensureNodeKey, IDENTITY_FILE } from './state.ts'

export interface IssueOptions {
  /** The path of the CA's private key in PEM format. A missing file is created with a new key. */
  readonly caKeyFile: string
  readonly clusterId: string
  readonly node: NodeId
}

/**
 * The CA's public key and one node's certificate, in base64, as an operator passes them to the
 * daemon.
 */
export interface EncodedGrant {
  /** The value of `--gossip-ca`, which is the same on all nodes. */
  readonly ca: string
  /** The value of `--gossip-certificate`, which is valid for this node only. */
  readonly certificate: string
  /** True if the CA's key file did not exist, so that a new CA was created. */
  readonly isNewCa: boolean
}

/** Issues a certificate for a node. @throws NavstarError `IDENTITY_KEY_INVALID` */
export async function issueNodeCertificate(request: IssueOptions): Promise<EncodedGrant> {
  const { caKeyFile: path, clusterId, node } = request
  const isNewCa = await createFileIfAbsent(path, generateNodeKeyPair().privateKeyPem)
  const caPrivateKey = await readFile(path, 'utf8')
  const certificate = signCertificate({ caPrivateKey, clusterId, node })
  const publicKey = createPublicKey(createPrivateKey(caPrivateKey))
  return { ca: base64(exportPublicKey(publicKey)), certificate: base64(certificate), isNewCa }
}

/**
 * Returns the node id that belongs to the private key in a state directory. Generates that key if
 * it is missing.
 */
export async function loadNodeId(stateDirectory: string): Promise<NodeId> {
  try {
    const privateKey = await ensureNodeKey(stateDirectory, silentLog)
    return createMessageSigner({ privateKey, clusterId: '' }).node
  } catch (cause) {
    if (cause instanceof NavstarError) throw cause
    throw new NavstarError('GOSSIP_STATE_UNUSABLE', { attempt: `use ${stateDirectory}`, cause })
  }
}

function base64(bytes: Uint8Array): string {
  return Buffer.from(bytes).toString('base64')
}

/** The decoded CA key and node certificate. Both are absent in a cluster without a CA. */
export interface CertificateGrant {
  /** The CAs' Ed25519 public keys, 32 bytes each. There are two while a CA is being replaced. */
  readonly caKeys?: readonly Uint8Array[]
  /** The CA's signature over the cluster id and node id, 64 bytes. */
  readonly certificate?: Uint8Array
}

/** Reads the CA key and certificate named in the options. @throws NavstarError `CONFIG_INVALID` */
export async function readGrant(options: GossipOptions): Promise<CertificateGrant> {
  const { caKey, certificate } = options
  if (caKey === undefined || certificate === undefined) return {}
  return {
    caKeys: await Promise.all(
      caKey.split(',').map((each) => readBytes('gossip-ca', each.trim(), 32)),
    ),
    certificate: await readBytes('gossip-certificate', certificate, 64),
  }
}

/** Returns an error if CAs are configured and none of them issued the certificate for this node. */
export function verifyOwnCertificate(
  { caKeys, certificate }: CertificateGrant,
  node: NodeId,
  clusterId: string,
): NavstarError | undefined {
  if (caKeys === undefined || certificate === undefined) return undefined
  const payload = encodeCertificatePayload(node, clusterId)
  if (caKeys.some((caKey) => verifyEd25519(payload, certificate, caKey))) return undefined
  return new NavstarError('GOSSIP_CERTIFICATE_INVALID', {
    attempt: `join cluster ${clusterId} as node ${node}`,
    cause: 'gossip-certificate was issued for another node id or cluster, or not by gossip-ca',
  })
}

/**
 * Verifies the configured certificate against the identity in the state directory, without creating
 * one. Returns `unchecked` if there is no CA, or the state directory is absent or unreadable.
 */
export async function checkConfiguredCertificate(
  options: GossipOptions,
): Promise<NavstarError | 'valid' | 'unchecked'> {
  const { caKey, clusterId = '', stateDirectory } = options
  if (caKey === undefined || !existsSync(stateDirectory)) return 'unchecked'
  try {
    const privateKey = await readFile(join(stateDirectory, IDENTITY_FILE), 'utf8')
    const { node } = createMessageSigner({ privateKey, clusterId })
    return verifyOwnCertificate(await readGrant(options), node, clusterId) ?? 'valid'
  } catch (error) {
    if (error instanceof NavstarError) return error
    if ((error as NodeJS.ErrnoException).code !== 'ENOENT') return 'unchecked'
    const cause = `${stateDirectory} has no ${IDENTITY_FILE}, so this node will get a new id`
    return new NavstarError('GOSSIP_CERTIFICATE_INVALID', {
      attempt: 'use gossip-certificate',
      cause,
    })
  }
}

/**
 * Reads a key or certificate from an option's value. The value is base64, or the path of a file
 * that contains base64 or a PEM public key.
 */
async function readBytes(name: string, text: string, sizeBytes: number): Promise<Uint8Array> {
  const attempt = `read ${name}`
  const given = fromBase64(text)
  if (given?.length === sizeBytes) return given
  let content: string
  try {
    content = (await readFile(text, 'utf8')).trim()
  } catch (cause) {
    throw new NavstarError('CONFIG_INVALID', { attempt, cause })
  }
  const bytes = content.startsWith('-----') ? fromPem(content) : fromBase64(content)
  if (bytes?.length === sizeBytes) return bytes
  const cause = `${text} does not contain the base64 of ${sizeBytes} bytes`
  throw new NavstarError('CONFIG_INVALID', { attempt, cause })
}

function fromBase64(text: string): Uint8Array | undefined {
  return /^[A-Za-z0-9+/]+={0,2}$/.test(text)
    ? new Uint8Array(Buffer.from(text, 'base64'))
    : undefined
}

function fromPem(text: string): Uint8Array | undefined {
  try {
    const key = createPublicKey(text)
    return key.asymmetricKeyType === 'ed25519' ? exportPublicKey(key) : undefined
  } catch {
    return undefined
  }
}
