export default {
  // Responds to each request. The application of a framework such as Hono can be the default export too.
  async fetch(request) {
    const { pathname } = new URL(request.url);
    return new Response(`${process.env.GREETING ?? "Hi"} from JavaScript, at ${pathname}\n`);
  },
};
